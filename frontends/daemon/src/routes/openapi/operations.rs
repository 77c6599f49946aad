//! The parameters, bodies and status codes of each API operation.

use api::path;
use expose::view::{ExposeReport, ExposeRequest};
use model::cluster::{
    ClusterView, InitRequest, JoinRequest, JoinToken, LeaveRequest, Outcome, RecoverRequest, TokenRequest, TokenView,
};
use model::encryption::{EncryptionSettings, EncryptionView};
use model::request::{CheckRequest, ConnectRequest, DisconnectRequest, EndpointUpdate, ExitReport, SandboxRequest};
use model::update::{NetworkMove, NetworkUpdate, NetworkUpdated};
use model::view::{
    CheckReport, DryRun, EndpointView, Event, Finding, HostView, NameView, NetworkCheck, NetworkCreated, NetworkView,
    ParentView, PeerView, Pruned, SandboxView, Status, VersionView,
};
use model::{NetworkSpec, Timestamp};
use policy::view::{ApplyPolicies, PoliciesChanged, PolicyView, RemovePolicies};

use super::Builder;

const NDJSON: &str = "application/x-ndjson";
const NOT_OWNER: &str = "The caller is not root and does not own the target.";

/// A JSON object whose format is defined outside this API.
type Object = serde_json::Map<String, serde_json::Value>;

/// Adds all operations to the document.
pub(super) fn describe(api: &mut Builder) {
    daemon(api);
    networks(api);
    endpoints(api);
    sandboxes(api);
    hosts(api);
    exposed(api);
    policies(api);
    encryption(api);
    cluster(api);
    maintenance(api);
    viewers(api);
}

fn daemon(api: &mut Builder) {
    api.operation("get", path::OPENAPI, "getOpenApi", "Get the OpenAPI document")
        .public()
        .response::<Object>(200, "This document.");

    api.operation("get", path::VERSION, "getVersion", "Get the daemon version")
        .public()
        .response::<VersionView>(200, "Version information.");

    api.operation("get", path::STATUS, "getStatus", "Get the daemon status")
        .public()
        .response::<Status>(200, "The current status. The public socket caches it for one second.");

    api.operation("get", path::METRICS, "getMetrics", "Get Prometheus metrics").public().response_as::<String>(
        200,
        "text/plain",
        "Metrics in the Prometheus text format, or in OpenMetrics if the `Accept` header asks for it.",
    );

    api.operation("get", path::STATS, "getStats", "Get traffic counters")
        .description(
            "Returns this host's counters by default. The public socket rejects both parameters. A host that does not \
             respond within 2 seconds is listed without a sample.",
        )
        .public()
        .query::<bool>("all", "Return the counters of every host.")
        .query::<String>("hosts", "Return the counters of these hosts: names or IDs, separated by commas.")
        .response::<model::traffic::Stats>(200, "The counters.")
        .error(404, "A host does not exist.");

    api.operation("get", path::EVENTS, "streamEvents", "Stream events")
        .description(
            "Without parameters, returns all buffered events. With `follow` alone, returns only new events. If the \
             client reads too slowly and events are dropped, the stream ends with an `ErrorBody` line.",
        )
        .query::<Timestamp>("since", "Replay buffered events from this Unix time, in milliseconds.")
        .query::<bool>("follow", "Keep the connection open and send new events as they occur.")
        .response_as::<Event>(200, NDJSON, "One event per line.");
}

fn viewers(api: &mut Builder) {
    api.operation("get", path::TOPOLOGY, "getTopology", "Get the topology of the cluster")
        .public()
        .description(
            "Queries every host, and marks the result as partial if one does not respond within two seconds. The \
             public socket caches the response and supports `If-None-Match`. It queries no other host and redacts the \
             response, unless the request has the header `Authorization: Bearer VIEWER_TOKEN`.",
        )
        .response::<topology::Topology>(200, "The hosts, networks and endpoints, with their problems.")
        .error(401, "The viewer token is invalid.");

    api.operation("post", path::VIEWER_TOKEN, "getViewerToken", "Get or replace the viewer token")
        .query::<bool>("rotate", "Replace the token. The old one stops working immediately.")
        .response::<api::ViewerToken>(200, "The token, which is created on first use.");
}

fn networks(api: &mut Builder) {
    api.operation("get", path::NETWORKS, "listNetworks", "List networks")
        .public()
        .response::<Vec<NetworkView>>(200, "All networks.");

    api.operation("post", path::NETWORKS, "createNetwork", "Create a network")
        .query::<bool>("dry_run", "Return the planned changes without applying them.")
        .body::<NetworkSpec>()
        .response::<DryRun>(200, "The planned changes, if `dry_run` is set.")
        .response::<NetworkCreated>(201, "The network was created.")
        .error(409, "The network already exists or conflicts with another network.");

    api.operation("get", path::NETWORK, "getNetwork", "Inspect a network")
        .public()
        .reference("network")
        .response::<NetworkView>(200, "The network.");

    api.operation("patch", path::NETWORK, "updateNetwork", "Update a network")
        .description("Changes the settings on every host, while containers keep running.")
        .reference("network")
        .query::<bool>("dry_run", "Return the changes without applying them.")
        .body::<NetworkUpdate>()
        .response::<NetworkUpdated>(200, "The settings that changed.")
        .error(409, "The change would strand an endpoint, or Docker cannot follow it.");

    api.operation("post", path::MOVE_NETWORK, "moveNetwork", "Move a network to another parent interface")
        .description("Affects only this host. Running containers keep their MAC and IP addresses.")
        .reference("network")
        .query::<bool>("dry_run", "Return the change without applying it.")
        .body::<NetworkMove>()
        .response::<NetworkUpdated>(200, "The change, or none if the network already has that parent.")
        .error(409, "Another network on that interface cannot share it with this one.");

    api.operation("put", path::NETWORK, "defineNetwork", "Apply a container runtime's network definition")
        .description(
            "Creates the network if it does not exist. An existing network is updated only if both it and the \
             definition have the label `cni.network` or `podman.network`. Otherwise, the two must match.",
        )
        .reference("network")
        .body::<NetworkSpec>()
        .response::<NetworkCreated>(200, "The network that corresponds to the definition.")
        .error(409, "The network differs from the definition and cannot be changed.");

    api.operation("delete", path::NETWORK, "removeNetwork", "Remove a network")
        .reference("network")
        .query::<bool>("force", "Remove the network even if a Docker network uses it.")
        .response::<NetworkView>(200, "The removed network.")
        .error(409, "The network is in use.");

    api.operation("post", path::PRUNE, "pruneNetworks", "Remove unused networks")
        .description("Removes every network that has no endpoints and is not used by a Docker network.")
        .response::<Pruned>(200, "The removed and skipped networks.");

    api.operation("get", path::PEERS, "listPeers", "List the remote endpoints of an overlay network")
        .reference("network")
        .response::<Vec<PeerView>>(200, "Remote endpoints and their kernel forwarding entries.");
}

fn endpoints(api: &mut Builder) {
    api.operation("get", path::ENDPOINTS, "listEndpoints", "List endpoints")
        .public()
        .response::<Vec<EndpointView>>(200, "The endpoints of all networks.");

    api.operation("patch", path::ENDPOINT, "updateEndpoint", "Mark a container on this host as ready or not ready")
        .reference("container")
        .body::<EndpointUpdate>()
        .response::<Vec<EndpointView>>(200, "The container's endpoints.")
        .error(403, NOT_OWNER);

    api.operation("post", path::CAPTURE, "capturePackets", "Capture the packets of a container or network")
        .description("The stream ends with an `end` message, or with an `ErrorBody` line if the capture fails.")
        .body::<model::capture::CaptureRequest>()
        .response_as::<model::capture::CaptureMessage>(200, NDJSON, "One message per line.")
        .error(403, "The caller is not root.")
        .error(404, "No network, container or host matches.");

    api.operation("get", path::NAMES, "listNames", "List DNS names")
        .public()
        .response::<Vec<NameView>>(200, "The names and IP addresses of all endpoints.");

    api.operation("post", path::CONNECT, "connectNetwork", "Attach a network namespace to a network")
        .reference("network")
        .body::<ConnectRequest>()
        .response::<EndpointView>(201, "The new endpoint.")
        .error(403, NOT_OWNER)
        .error(409, "The request conflicts with an existing endpoint or network, or no IP address is free.");

    api.operation("post", path::DISCONNECT, "disconnectNetwork", "Detach a network namespace from a network")
        .reference("network")
        .body::<DisconnectRequest>()
        .response::<EndpointView>(200, "The removed endpoint.")
        .error(403, NOT_OWNER);

    api.operation("post", path::CNI, "runCniCommand", "Run a CNI command")
        .description(
            "Used by `trunkline-cni`. The body contains the CNI environment variables as NUL-terminated \
             `NAME=value` entries, then one more NUL byte, then the network configuration.",
        )
        .body_as::<String>("application/octet-stream")
        .response::<Object>(200, "The CNI result. The body is empty for commands that have no result.")
        .response::<Object>(422, "An error in the format defined by the CNI specification.")
        .error(403, "The caller is not root.")
        .error(413, &format!("The request body exceeds {} bytes.", api::MAX_PLUGIN_BODY));
}

fn sandboxes(api: &mut Builder) {
    api.operation("get", path::SANDBOXES, "listSandboxes", "List sandboxes")
        .response::<Vec<SandboxView>>(200, "All running and exited sandboxes on this host.");

    api.operation("post", path::SANDBOXES, "createSandbox", "Register a process as a sandbox")
        .body::<SandboxRequest>()
        .response::<SandboxView>(201, "The new sandbox.")
        .error(403, NOT_OWNER)
        .error(404, "The process or a requested network does not exist.")
        .error(409, "The name or a requested address is already in use.");

    api.operation("get", path::SANDBOX, "getSandbox", "Inspect a sandbox")
        .reference("sandbox")
        .response::<SandboxView>(200, "The sandbox.");

    api.operation("delete", path::SANDBOX, "removeSandbox", "Remove an exited sandbox")
        .reference("sandbox")
        .response::<SandboxView>(200, "The removed sandbox.")
        .error(403, NOT_OWNER)
        .error(409, "The sandbox is still running.");

    api.operation("post", path::EXITED, "reportSandboxExit", "Report that a sandbox's command has exited")
        .reference("sandbox")
        .body::<ExitReport>()
        .response::<SandboxView>(200, "The updated sandbox.")
        .error(403, NOT_OWNER);
}

fn hosts(api: &mut Builder) {
    api.operation("get", path::HOSTS, "listHosts", "List hosts")
        .response::<Vec<HostView>>(200, "All hosts that share the store.");

    api.operation("delete", path::HOST, "removeHost", "Remove a host and release its IP addresses")
        .reference("host")
        .query::<bool>("force", "Remove the host even if its containers may be running.")
        .response::<Outcome>(200, "The host was removed. In a managed cluster, it also lost its role and its access.")
        .error(403, "The cluster is managed, and the caller is not root.")
        .error(409, "The host may still be running, or the store cannot do without it.");

    api.operation("get", path::PARENTS, "listParents", "List parent interfaces")
        .response::<Vec<ParentView>>(200, "The interfaces on this host that can be used as a parent.");
}

fn exposed(api: &mut Builder) {
    api.operation("get", path::EXPOSE, "listExposed", "List the containers, and whether they are exposed")
        .response::<ExposeReport>(200, "The containers of Docker and Podman on this host.");

    api.operation("post", path::EXPOSE, "expose", "Change which services are exposed")
        .body::<ExposeRequest>()
        .response::<ExposeReport>(200, "The choice is stored. Poll the list until no service is `pending`.")
        .error(404, "The network or a target does not exist, so nothing was changed.");
}

fn policies(api: &mut Builder) {
    const CHANGED: &str = "The changes, which are stored. `hosts` shows where they are in force.";

    api.operation("get", path::POLICIES, "listPolicies", "List network policies")
        .response::<Vec<PolicyView>>(200, "The policies, sorted by name.");

    api.operation("post", path::POLICIES, "applyPolicies", "Create or replace network policies")
        .body::<ApplyPolicies>()
        .response::<PoliciesChanged>(200, CHANGED)
        .error(409, "A policy could select a container whose host cannot enforce it.");

    api.operation("post", path::REMOVE_POLICIES, "removePolicies", "Remove network policies")
        .body::<RemovePolicies>()
        .response::<PoliciesChanged>(200, CHANGED)
        .error(404, "A policy does not exist, so none was removed.");
}

fn encryption(api: &mut Builder) {
    api.operation("get", path::ENCRYPTION, "getEncryption", "Get the encryption settings and this host's tunnel")
        .response::<EncryptionView>(200, "The settings and the tunnel.");

    api.operation("put", path::ENCRYPTION, "setEncryption", "Set whether new overlays are encrypted by default")
        .body::<EncryptionSettings>()
        .response::<EncryptionView>(200, "The new settings.");

    api.operation("post", path::ROTATE_KEY, "rotateWireguardKey", "Replace this host's WireGuard key")
        .query::<bool>("force", "Replace the key even if this cuts off a peer whose daemon is unreachable.")
        .response::<EncryptionView>(200, "The tunnel with its new public key.")
        .error(409, "The host has no tunnel, or the store or a peer's daemon is unreachable.");
}

fn cluster(api: &mut Builder) {
    const ACCEPTED: &str = "The daemon is switching modes. Poll `/v1/cluster` until `switching` is false, then check \
                            `switch_error`.";
    const CONFLICT: &str = "The host's role or the state of the cluster does not allow this.";

    api.operation("get", path::CLUSTER, "getCluster", "Get the cluster status")
        .description("This operation and the others below its path require root.")
        .response::<ClusterView>(200, "The hosts, their roles and the failures that the cluster survives.");

    api.operation("post", path::CLUSTER_INIT, "initCluster", "Create a cluster")
        .body::<InitRequest>()
        .response::<Outcome>(202, ACCEPTED)
        .error(409, CONFLICT);

    api.operation("post", path::CLUSTER_JOIN, "joinCluster", "Join a cluster")
        .body::<JoinRequest>()
        .response::<Outcome>(202, ACCEPTED)
        .error(409, "The host's name, clock or networks conflict with the cluster's.");

    api.operation("post", path::CLUSTER_LEAVE, "leaveCluster", "Leave the cluster")
        .body::<LeaveRequest>()
        .response::<Outcome>(202, ACCEPTED)
        .error(409, CONFLICT);

    api.operation("post", path::CLUSTER_RECOVER, "recoverCluster", "Rebuild the store on this host")
        .body::<RecoverRequest>()
        .response::<Outcome>(202, ACCEPTED)
        .error(409, CONFLICT);

    api.operation("post", path::CLUSTER_TOKENS, "createJoinToken", "Create a join token")
        .body::<TokenRequest>()
        .response::<JoinToken>(201, "The token.")
        .error(409, CONFLICT);

    api.operation("get", path::CLUSTER_TOKENS, "listJoinTokens", "List the unused join tokens")
        .response::<Vec<TokenView>>(200, "The tokens, in the order in which they expire.")
        .error(409, CONFLICT);

    api.operation("delete", path::CLUSTER_TOKEN, "revokeJoinToken", "Revoke an unused join token")
        .parameter::<String>("path", "reference", "ID of the token.")
        .response::<TokenView>(200, "The revoked token.")
        .error(409, CONFLICT);

    api.operation("get", path::CLUSTER_BACKUP, "backUpCluster", "Back up the store and the cluster's keys")
        .response::<Object>(200, "The file that `trunkline cluster recover --backup` reads.")
        .error(409, CONFLICT);
}

fn maintenance(api: &mut Builder) {
    api.operation("post", path::CHECK, "check", "Check this host's configuration and traffic")
        .response::<CheckReport>(200, "The problems found, and what was tested.");

    api.operation("post", path::CHECK_NETWORK, "checkNetwork", "Check a network")
        .reference("network")
        .body::<CheckRequest>()
        .response::<NetworkCheck>(200, "The result of the check.")
        .error(409, "The network does not match `define`.");

    api.operation("post", path::CHECK_PEERS, "checkPeers", "Check this host and its paths to all other hosts")
        .response::<CheckReport>(200, "The problems found, and what was tested.");

    api.operation("post", path::EXPLAIN, "explain", "Explain whether a source can reach a destination")
        .description("Sends probes and inspects the hosts on the path. A path that fails takes 5 to 15 seconds.")
        .body::<explain::Request>()
        .response::<explain::Report>(200, "The verdict and the steps of the path.")
        .error(404, "The source does not exist.");

    api.operation("post", path::GC, "collectGarbage", "Remove orphaned resources")
        .query::<bool>("dry_run", "List the resources without removing them.")
        .response::<Vec<Finding>>(200, "The resources that were, or would be, removed.");

    api.operation("get", path::EXPORT, "exportStore", "Export the store").response_as::<Object>(
        200,
        NDJSON,
        "One JSON object per line, as input for `trunkline store import`.",
    );
}
