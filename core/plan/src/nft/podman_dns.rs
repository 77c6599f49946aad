//! The table that puts the DNS server in front of aardvark-dns, which resolves the names on Podman's own bridges.

use model::FindingCode;
use model::dns::{HEARTBEAT_INTERVAL, PATH_PROBE_ID, PODMAN_LISTENER, PodmanBridge, REDIRECT_MARK, REDIRECT_PORT};

use super::docker_dns::NAME;
use super::{Table, Text};

/// Builds the table of a container that may be on any of `bridges`. It has the same name as a Docker container's.
pub fn container(bridges: &[PodmanBridge]) -> Table {
    let mut parts = vec![Text::new(include_str!("podman_dns.nft"))];
    for bridge in bridges {
        let is_ipv4 = bridge.gateway.is_ipv4();
        let part = Text::new(include_str!("podman_dns_bridge.nft"))
            .when("if_ipv4", is_ipv4)
            .with("family", if is_ipv4 { "ip" } else { "ip6" })
            .with("gateway", bridge.gateway)
            .with("subnet", bridge.subnet);
        parts.push(part);
    }

    let rules = Text::from_iter(parts)
        .with("listener", PODMAN_LISTENER.ip())
        .with("port", REDIRECT_PORT)
        .with("mark", REDIRECT_MARK)
        .with("probe_id", PATH_PROBE_ID)
        // A client repeats its query after five seconds.
        .with("timeout", 3 * HEARTBEAT_INTERVAL.as_secs() as u32);
    Table::new(Text::new(NAME), FindingCode::DnsRedirectBroken, rules)
}
