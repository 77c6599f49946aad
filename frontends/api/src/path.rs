//! The API's routes, in axum's syntax.
//!
//! `{reference}` is a percent-encoded name, full ID or 12-digit short ID.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// GET returns the OpenAPI document.
pub const OPENAPI: &str = "/v1/openapi.json";
/// GET returns a [`model::view::VersionView`].
pub const VERSION: &str = "/v1/version";
/// GET returns a [`model::view::Status`].
pub const STATUS: &str = "/v1/status";
/// GET returns a [`topology::Topology`]. On the public socket, it is cached, and redacted unless the request has a
/// viewer token.
pub const TOPOLOGY: &str = "/v1/topology";
/// POST returns the [`crate::ViewerToken`]. With `?rotate=true`, it first replaces the token.
pub const VIEWER_TOKEN: &str = "/v1/viewer-token";
/// GET lists the networks. POST creates one from a [`model::NetworkSpec`] and returns [`model::view::NetworkCreated`],
/// or a [`model::view::DryRun`] with `?dry_run=true`.
pub const NETWORKS: &str = "/v1/networks";
/// POST removes all networks that no endpoint or container runtime uses, and returns [`model::view::Pruned`].
pub const PRUNE: &str = "/v1/networks/prune";
/// GET returns a [`model::view::NetworkView`]. DELETE removes the network, which requires `?force=true` if a container
/// runtime's network depends on it.
///
/// PATCH takes a [`model::update::NetworkUpdate`] and returns [`model::update::NetworkUpdated`], without changing
/// anything if `?dry_run=true` is set. PUT applies a container runtime's [`model::NetworkSpec`].
pub const NETWORK: &str = "/v1/networks/{reference}";
/// POST takes a [`model::update::NetworkMove`] and returns [`model::update::NetworkUpdated`], without changing anything
/// if `?dry_run=true` is set.
pub const MOVE_NETWORK: &str = "/v1/networks/{reference}/move";
/// POST takes a [`model::request::ConnectRequest`] and returns the new [`model::view::EndpointView`].
pub const CONNECT: &str = "/v1/networks/{reference}/connect";
/// POST takes a [`model::request::DisconnectRequest`] and returns the removed [`model::view::EndpointView`].
pub const DISCONNECT: &str = "/v1/networks/{reference}/disconnect";
/// POST takes a [`model::request::CheckRequest`] and returns a [`model::view::NetworkCheck`].
pub const CHECK_NETWORK: &str = "/v1/networks/{reference}/check";
/// GET lists an overlay's remote endpoints as [`model::view::PeerView`]s.
pub const PEERS: &str = "/v1/networks/{reference}/peers";
/// GET lists [`policy::view::PolicyView`]s. POST takes a [`policy::view::ApplyPolicies`].
pub const POLICIES: &str = "/v1/policies";
/// POST takes a [`policy::view::RemovePolicies`].
pub const REMOVE_POLICIES: &str = "/v1/policies/remove";
/// GET lists the hosts that share the store as [`model::view::HostView`]s.
pub const HOSTS: &str = "/v1/hosts";
/// DELETE releases a failed host's resources and returns its [`model::view::HostView`]. Use `?force=true` if only the
/// host's daemon is down.
pub const HOST: &str = "/v1/hosts/{reference}";
/// GET returns a [`model::encryption::EncryptionView`]. PUT first applies [`model::encryption::EncryptionSettings`].
pub const ENCRYPTION: &str = "/v1/encryption";
/// POST replaces this host's WireGuard key, with `?force=true` even if a peer's daemon is unreachable.
pub const ROTATE_KEY: &str = "/v1/encryption/rotate";
/// GET returns a [`model::cluster::ClusterView`]. This route and those below it require root.
pub const CLUSTER: &str = "/v1/cluster";
/// POST takes a [`model::cluster::InitRequest`] and starts creating a cluster.
pub const CLUSTER_INIT: &str = "/v1/cluster/init";
/// POST takes a [`model::cluster::JoinRequest`] and starts joining a cluster.
pub const CLUSTER_JOIN: &str = "/v1/cluster/join";
/// POST takes a [`model::cluster::LeaveRequest`] and starts returning to standalone mode.
pub const CLUSTER_LEAVE: &str = "/v1/cluster/leave";
/// POST takes a [`model::cluster::RecoverRequest`] and starts rebuilding the store on this host.
pub const CLUSTER_RECOVER: &str = "/v1/cluster/recover";
/// GET lists the unused tokens. POST takes a [`model::cluster::TokenRequest`] and returns a
/// [`model::cluster::JoinToken`].
pub const CLUSTER_TOKENS: &str = "/v1/cluster/tokens";
/// DELETE revokes an unused token and returns its [`model::cluster::TokenView`].
pub const CLUSTER_TOKEN: &str = "/v1/cluster/tokens/{reference}";
/// GET returns a backup of the store and the cluster's keys.
pub const CLUSTER_BACKUP: &str = "/v1/cluster/backup";
/// GET lists the endpoints of all networks.
pub const ENDPOINTS: &str = "/v1/endpoints";
/// PATCH takes a [`model::request::EndpointUpdate`] and returns the container's [`model::view::EndpointView`]s.
pub const ENDPOINT: &str = "/v1/endpoints/{reference}";
/// GET returns an [`expose::view::ExposeReport`]. POST first applies an [`expose::view::ExposeRequest`].
pub const EXPOSE: &str = "/v1/expose";
/// GET lists the DNS names and addresses of all endpoints as [`model::view::NameView`]s.
pub const NAMES: &str = "/v1/names";
/// GET lists the sandboxes. POST takes a [`model::request::SandboxRequest`] and returns a [`model::view::SandboxView`].
pub const SANDBOXES: &str = "/v1/sandboxes";
/// GET returns a [`model::view::SandboxView`]. DELETE removes the sandbox.
pub const SANDBOX: &str = "/v1/sandboxes/{reference}";
/// POST takes a [`model::request::ExitReport`] and returns the updated [`model::view::SandboxView`].
pub const EXITED: &str = "/v1/sandboxes/{reference}/exited";
/// GET lists the host interfaces that a network can use as its parent.
pub const PARENTS: &str = "/v1/parents";
/// GET returns one JSON [`model::view::Event`] per line, starting at `?since=UNIX_MILLISECONDS`.
///
/// With `follow=true`, the response stays open for new events. If the client falls so far behind that events are
/// dropped, the last line is an [`crate::ErrorBody`].
pub const EVENTS: &str = "/v1/events";
/// POST tests this host's configuration and traffic, and returns a [`model::view::CheckReport`].
pub const CHECK: &str = "/v1/check";
/// POST takes an [`explain::Request`], probes the path and returns an [`explain::Report`].
pub const EXPLAIN: &str = "/v1/explain";
/// POST works like [`CHECK`], but also tests the path to every other host.
pub const CHECK_PEERS: &str = "/v1/check/peers";
/// POST takes a [`model::capture::CaptureRequest`] and streams one JSON [`model::capture::CaptureMessage`] per line,
/// for root only.
pub const CAPTURE: &str = "/v1/capture";
/// GET returns the shared records as one JSON object per line, the format that `trunkline store import` reads.
pub const EXPORT: &str = "/v1/store/export";
/// GET returns this host's [`model::traffic::Stats`], those of every host with `?all=true`, or those of some hosts with
/// `?hosts=REFERENCE,...`.
pub const STATS: &str = "/v1/stats";
/// GET returns Prometheus metrics in the text format, or in OpenMetrics if the `Accept` header asks for it.
pub const METRICS: &str = "/metrics";
/// POST removes orphaned resources and lists them. With `?dry_run=true`, it only lists them.
pub const GC: &str = "/v1/gc";
/// POST runs a CNI request that `trunkline-cni` has forwarded as `application/octet-stream`.
///
/// The body contains NUL-terminated `NAME=value` environment variables, another NUL and the network configuration. The
/// response is the plugin's output: a CNI result with status 200, or a CNI error with status 422.
pub const CNI: &str = "/v1/plugin/cni";

/// All characters except the unreserved ones (RFC 3986 section 2.3).
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Replaces `{reference}` in `template` with the percent-encoded `reference`.
pub(crate) fn fill(template: &str, reference: &str) -> String {
    let mut encoded = utf8_percent_encode(reference, ESCAPED).to_string();
    // Unescaped, "." and ".." would be relative path segments (RFC 3986 section 3.3).
    if matches!(encoded.as_str(), "." | "..") {
        encoded = encoded.replace('.', "%2E");
    }
    template.replace("{reference}", &encoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_encoded() {
        assert_eq!(fill(NETWORK, "foo-1.a_b"), "/v1/networks/foo-1.a_b");
        assert_eq!(fill(CONNECT, "a/b?c d"), "/v1/networks/a%2Fb%3Fc%20d/connect");
        assert_eq!(fill(NETWORK, "ü"), "/v1/networks/%C3%BC");
        assert_eq!(fill(SANDBOX, ".."), "/v1/sandboxes/%2E%2E");
    }
}
