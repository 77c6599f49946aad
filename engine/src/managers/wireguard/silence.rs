//! Explains why a peer does not respond through the tunnel.

use std::net::SocketAddr;

use model::{FindingCode, Host, HostId, Problem};

use crate::context::Context;
use crate::managers::wireguard::publish;
use crate::managers::wireguard::record::HostRecord;

/// Describes the silence of `host`, which has published `record`.
pub(super) fn problem(cx: &Context, host: &HostId, record: Option<HostRecord>) -> Problem {
    let Some(record) = record else {
        let problem = "host has not published a WireGuard key; hint: run `trunkline check` on it";
        return Problem::new(FindingCode::WireguardKeyMissing, problem);
    };
    if let Some(problem) = across_nat(cx, host, record.endpoint) {
        return problem;
    }

    let problem = match record.endpoint {
        Some(endpoint) => format!("no response from {endpoint} through WireGuard"),
        None => "no response through WireGuard".to_owned(),
    };
    let hint = "open the WireGuard UDP port on both hosts; if both are behind NAT, set `wireguard_endpoint` on one";
    Problem::new(FindingCode::WireguardPeerUnreachable, format!("{problem}; hint: {hint}"))
}

/// Returns `None` unless NAT keeps at least one of the two hosts from starting a handshake.
fn across_nat(cx: &Context, host: &HostId, endpoint: Option<SocketAddr>) -> Option<Problem> {
    let local_endpoint = publish::advertised_endpoint(cx)?;
    let remote_endpoint = endpoint?;
    let registry = cx.registry.lock();
    let local = &registry.hosts.get(&cx.this_host.id)?.host;
    let remote = &registry.hosts.get(host)?.host;

    let (hidden, open, endpoint) =
        match (is_hidden(local, local_endpoint, remote), is_hidden(remote, remote_endpoint, local)) {
            (true, true) => return Some(local.double_nat_problem(remote, local_endpoint.port())),
            (true, false) => (&local.name, &remote.name, remote_endpoint),
            (false, true) => (&remote.name, &local.name, local_endpoint),
            (false, false) => return None,
        };
    let problem = format!(
        "no response through WireGuard, for which {hidden} must reach {open} at {endpoint} from behind NAT; hint: open \
         UDP port {} to {open}",
        endpoint.port()
    );
    Some(Problem::new(FindingCode::WireguardPeerUnreachable, problem))
}

/// Returns whether NAT hides the WireGuard `endpoint` of `host` from `other`. It does not hide a forwarded port.
fn is_hidden(host: &Host, endpoint: SocketAddr, other: &Host) -> bool {
    host.is_hidden_from(other) && endpoint.ip() == host.vtep
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_context::TestContext;

    #[test]
    fn silence_of_a_host_without_a_key_is_not_blamed_on_its_port() {
        let fixture = TestContext::new();
        assert_eq!(problem(&fixture.cx, &HostId::from_entropy([1; 32]), None).code, FindingCode::WireguardKeyMissing);
    }
}
