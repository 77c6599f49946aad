//! Typed constructors for the API's requests.

use std::fmt;
use std::marker::PhantomData;

use expose::view::{ExposeReport, ExposeRequest};
use model::cluster::{
    ClusterView, InitRequest, JoinRequest, JoinToken, LeaveRequest, Outcome, RecoverRequest, TokenRequest, TokenView,
};
use model::encryption::{EncryptionSettings, EncryptionView};
use model::request::{CheckRequest, ConnectRequest, DisconnectRequest, EndpointUpdate, ExitReport, SandboxRequest};
use model::update::{NetworkMove, NetworkUpdate, NetworkUpdated};
use model::view::{
    CheckReport, DryRun, EndpointView, Finding, HostView, NameView, NetworkCheck, NetworkCreated, NetworkView,
    ParentView, PeerView, Pruned, SandboxView, Status, VersionView,
};
use model::{NetworkSpec, Timestamp};
use policy::view::{ApplyPolicies, PoliciesChanged, PolicyView, RemovePolicies};
use serde::Serialize;
use ureq_proto::http::Method;

use crate::path;

/// An API request whose response deserializes to `T`.
#[derive(Debug)]
pub struct Call<T> {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) body: Vec<u8>,
    response: PhantomData<fn() -> T>,
}

impl<T> fmt::Display for Call<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.path)
    }
}

fn call<T>(method: Method, path: impl Into<String>) -> Call<T> {
    Call { method, path: path.into(), body: Vec::new(), response: PhantomData }
}

/// Builds a POST request with a JSON body. If serialization fails, the body is empty and the daemon rejects it.
fn post<T>(path: impl Into<String>, body: &impl Serialize) -> Call<T> {
    Call { body: serde_json::to_vec(body).unwrap_or_default(), ..call(Method::POST, path) }
}

/// Gets the daemon's version and run directory.
pub fn version() -> Call<VersionView> {
    call(Method::GET, path::VERSION)
}

/// Gets a summary of the daemon's state and health.
pub fn status() -> Call<Status> {
    call(Method::GET, path::STATUS)
}

/// Gets the hosts, networks and endpoints of the cluster, with their problems.
pub fn topology() -> Call<topology::Topology> {
    call(Method::GET, path::TOPOLOGY)
}

/// Gets the viewer token, after creating it if there is none. With `rotate`, first replaces it.
pub fn viewer_token(rotate: bool) -> Call<crate::ViewerToken> {
    call(Method::POST, format!("{}?rotate={rotate}", path::VIEWER_TOKEN))
}

/// Captures packets. Send it with [`crate::Client::lines`].
pub fn capture(request: &model::capture::CaptureRequest) -> Call<model::capture::CaptureMessage> {
    post(path::CAPTURE, request)
}

/// Lists all networks.
pub fn networks() -> Call<Vec<NetworkView>> {
    call(Method::GET, path::NETWORKS)
}

/// Gets a network by name or ID.
pub fn network(reference: &str) -> Call<NetworkView> {
    call(Method::GET, path::fill(path::NETWORK, reference))
}

/// Creates a network.
pub fn create_network(spec: &NetworkSpec) -> Call<NetworkCreated> {
    post(path::NETWORKS, spec)
}

/// Reports the changes that creating a network would apply, without applying them.
pub fn plan_network(spec: &NetworkSpec) -> Call<DryRun> {
    post(format!("{}?dry_run=true", path::NETWORKS), spec)
}

/// Changes a network's settings. With `dry_run`, only reports the changes.
pub fn update_network(reference: &str, update: &NetworkUpdate, dry_run: bool) -> Call<NetworkUpdated> {
    let path = format!("{}?dry_run={dry_run}", path::fill(path::NETWORK, reference));
    Call { method: Method::PATCH, ..post(path, update) }
}

/// Moves a network to the interface `parent` on this host. With `dry_run`, only reports the change.
pub fn move_network(reference: &str, parent: &str, dry_run: bool) -> Call<NetworkUpdated> {
    let path = format!("{}?dry_run={dry_run}", path::fill(path::MOVE_NETWORK, reference));
    post(path, &NetworkMove { parent: parent.to_owned() })
}

/// Creates a network from a container runtime's definition, or applies the changes in that definition.
pub fn define_network(spec: &NetworkSpec) -> Call<NetworkCreated> {
    Call { method: Method::PUT, ..post(path::fill(path::NETWORK, &spec.name), spec) }
}

/// Removes a network.
pub fn remove_network(reference: &str) -> Call<NetworkView> {
    call(Method::DELETE, path::fill(path::NETWORK, reference))
}

/// Removes a network even if a container runtime's network depends on it.
pub fn force_remove_network(reference: &str) -> Call<NetworkView> {
    call(Method::DELETE, format!("{}?force=true", path::fill(path::NETWORK, reference)))
}

/// Removes all networks that no endpoint or container runtime uses.
pub fn prune_networks() -> Call<Pruned> {
    call(Method::POST, path::PRUNE)
}

/// Attaches a namespace to a network.
pub fn connect(network: &str, request: &ConnectRequest) -> Call<EndpointView> {
    post(path::fill(path::CONNECT, network), request)
}

/// Detaches a namespace from a network.
pub fn disconnect(network: &str, request: &DisconnectRequest) -> Call<EndpointView> {
    post(path::fill(path::DISCONNECT, network), request)
}

/// Changes the endpoints of a local container, or one endpoint.
pub fn update_endpoint(reference: &str, update: &EndpointUpdate) -> Call<Vec<EndpointView>> {
    Call { method: Method::PATCH, ..post(path::fill(path::ENDPOINT, reference), update) }
}

/// Compares a network, and optionally one of its endpoints, with the kernel's state.
pub fn check_network(network: &str, request: &CheckRequest) -> Call<NetworkCheck> {
    post(path::fill(path::CHECK_NETWORK, network), request)
}

/// Lists an overlay's remote endpoints and the state of their kernel entries.
pub fn peers(network: &str) -> Call<Vec<PeerView>> {
    call(Method::GET, path::fill(path::PEERS, network))
}

/// Reads this host's traffic counters.
pub fn stats() -> Call<model::traffic::Stats> {
    call(Method::GET, path::STATS)
}

/// Reads the traffic counters of every host.
pub fn cluster_stats() -> Call<model::traffic::Stats> {
    call(Method::GET, format!("{}?all=true", path::STATS))
}

/// Reads the traffic counters of the hosts with these names or IDs.
pub fn host_stats(references: &[String]) -> Call<model::traffic::Stats> {
    let encoded: Vec<String> = references.iter().map(|reference| path::fill("{reference}", reference)).collect();
    call(Method::GET, format!("{}?hosts={}", path::STATS, encoded.join(",")))
}

/// Lists the hosts that share the store.
pub fn hosts() -> Call<Vec<HostView>> {
    call(Method::GET, path::HOSTS)
}

/// Removes a host and releases its resources. With `force`, its containers may still be running.
pub fn remove_host(reference: &str, force: bool) -> Call<Outcome> {
    call(Method::DELETE, format!("{}?force={force}", path::fill(path::HOST, reference)))
}

/// Lists the containers of Docker and Podman, and whether they are exposed.
pub fn exposed() -> Call<ExposeReport> {
    call(Method::GET, path::EXPOSE)
}

/// Changes which services are exposed. The daemon then attaches or detaches them in the background.
pub fn expose(request: &ExposeRequest) -> Call<ExposeReport> {
    post(path::EXPOSE, request)
}

/// Lists the network policies.
pub fn policies() -> Call<Vec<PolicyView>> {
    call(Method::GET, path::POLICIES)
}

/// Creates or replaces the policies in a file, and waits for the hosts to enforce them.
pub fn apply_policies(request: &ApplyPolicies) -> Call<PoliciesChanged> {
    post(path::POLICIES, request)
}

/// Removes policies, and waits for the hosts to follow.
pub fn remove_policies(request: &RemovePolicies) -> Call<PoliciesChanged> {
    post(path::REMOVE_POLICIES, request)
}

/// Gets the encryption settings and this host's WireGuard tunnel.
pub fn encryption() -> Call<EncryptionView> {
    call(Method::GET, path::ENCRYPTION)
}

/// Sets whether the cluster encrypts the overlays that are created without the `encrypted` option.
pub fn set_encryption_default(default: bool) -> Call<EncryptionView> {
    Call { method: Method::PUT, ..post(path::ENCRYPTION, &EncryptionSettings { default }) }
}

/// Replaces this host's WireGuard key. With `force`, does so even if a peer's daemon is unreachable.
pub fn rotate_wireguard_key(force: bool) -> Call<EncryptionView> {
    call(Method::POST, format!("{}?force={force}", path::ROTATE_KEY))
}

/// Lists all endpoints.
pub fn endpoints() -> Call<Vec<EndpointView>> {
    call(Method::GET, path::ENDPOINTS)
}

/// Lists the DNS names and addresses of all endpoints.
pub fn names() -> Call<Vec<NameView>> {
    call(Method::GET, path::NAMES)
}

/// Lists the sandboxes created by `trunkline run`.
pub fn sandboxes() -> Call<Vec<SandboxView>> {
    call(Method::GET, path::SANDBOXES)
}

/// Gets a sandbox by name or ID.
pub fn sandbox(reference: &str) -> Call<SandboxView> {
    call(Method::GET, path::fill(path::SANDBOX, reference))
}

/// Registers a process as a sandbox and attaches it to its networks before it runs its command.
pub fn create_sandbox(request: &SandboxRequest) -> Call<SandboxView> {
    post(path::SANDBOXES, request)
}

/// Reports that a sandbox's command has exited.
pub fn sandbox_exited(reference: &str, report: &ExitReport) -> Call<SandboxView> {
    post(path::fill(path::EXITED, reference), report)
}

/// Removes a sandbox whose command has exited.
pub fn remove_sandbox(reference: &str) -> Call<SandboxView> {
    call(Method::DELETE, path::fill(path::SANDBOX, reference))
}

/// Lists the host interfaces that a network can use as its parent.
pub fn parents() -> Call<Vec<ParentView>> {
    call(Method::GET, path::PARENTS)
}

/// Compares the stored records with the kernel, and tests the containers' traffic.
pub fn check() -> Call<CheckReport> {
    call(Method::POST, path::CHECK)
}

/// Tests whether a source can reach a destination, and explains the result.
pub fn explain(request: &explain::Request) -> Call<explain::Report> {
    post(path::EXPLAIN, request)
}

/// Works like [`check`], but also tests the path to every other host.
pub fn check_peers() -> Call<CheckReport> {
    call(Method::POST, path::CHECK_PEERS)
}

/// Exports the shared records for `trunkline store import`. Send this request with [`crate::Client::lines`].
pub fn export() -> Call<Box<serde_json::value::RawValue>> {
    call(Method::GET, path::EXPORT)
}

/// Gets the cluster's hosts, their roles and the failures that it survives.
pub fn cluster() -> Call<ClusterView> {
    call(Method::GET, path::CLUSTER)
}

/// Starts creating a cluster. [`cluster`] reports the result.
pub fn init_cluster(request: &InitRequest) -> Call<Outcome> {
    post(path::CLUSTER_INIT, request)
}

/// Starts joining a cluster. [`cluster`] reports the result.
pub fn join_cluster(request: &JoinRequest) -> Call<Outcome> {
    post(path::CLUSTER_JOIN, request)
}

/// Starts leaving the cluster. [`cluster`] reports the result.
pub fn leave_cluster(request: &LeaveRequest) -> Call<Outcome> {
    post(path::CLUSTER_LEAVE, request)
}

/// Starts rebuilding the cluster's store on this host. [`cluster`] reports the result.
pub fn recover_cluster(request: &RecoverRequest) -> Call<Outcome> {
    post(path::CLUSTER_RECOVER, request)
}

/// Creates a single-use join token.
pub fn create_token(request: &TokenRequest) -> Call<JoinToken> {
    post(path::CLUSTER_TOKENS, request)
}

/// Lists the join tokens that can still admit a host.
pub fn tokens() -> Call<Vec<TokenView>> {
    call(Method::GET, path::CLUSTER_TOKENS)
}

/// Revokes an unused join token.
pub fn revoke_token(id: &str) -> Call<TokenView> {
    call(Method::DELETE, path::fill(path::CLUSTER_TOKEN, id))
}

/// Gets a backup of the cluster's store and keys.
pub fn backup_cluster() -> Call<Box<serde_json::value::RawValue>> {
    call(Method::GET, path::CLUSTER_BACKUP)
}

/// Removes orphaned resources and lists them. With `dry_run`, only lists them.
pub fn gc(dry_run: bool) -> Call<Vec<Finding>> {
    call(Method::POST, if dry_run { format!("{}?dry_run=true", path::GC) } else { path::GC.into() })
}

/// Gets the events starting at `since`. Send this request with [`crate::Client::lines`].
///
/// With `follow`, also streams new events, and fails with [`crate::ClientError::StreamAborted`] if the client falls too
/// far behind. If `since` is `None`, returns only new events when following, and all buffered events otherwise.
pub fn events(since: Option<Timestamp>, follow: bool) -> Call<model::view::Event> {
    let mut query = Vec::new();
    if let Some(since) = since {
        query.push(format!("since={}", since.0));
    }
    if follow {
        query.push("follow=true".into());
    }

    let separator = if query.is_empty() { "" } else { "?" };
    call(Method::GET, format!("{}{separator}{}", path::EVENTS, query.join("&")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_encoded_as_query_parameters() {
        assert_eq!(events(None, false).path, "/v1/events");
        assert_eq!(events(Some(Timestamp(5)), true).path, "/v1/events?since=5&follow=true");
        assert_eq!(gc(true).path, "/v1/gc?dry_run=true");
    }

    #[test]
    fn post_has_json_body_and_get_has_none() {
        let call = create_network(&NetworkSpec { name: "a".into(), ..NetworkSpec::default() });
        assert_eq!(serde_json::from_slice::<NetworkSpec>(&call.body).unwrap().name, "a");
        assert!(networks().body.is_empty());
    }
}
