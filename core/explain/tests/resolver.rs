//! Tests the judgment of the DNS servers that Docker has chosen for a container, which `check` shares with `explain`.

use std::net::IpAddr;

use trunkline_explain::query::ResolverConfig;

const FALLBACK: [u8; 4] = [8, 8, 8, 8];
const ROUTER: [u8; 4] = [192, 168, 1, 1];

fn forwarding_to(servers: &[[u8; 4]]) -> ResolverConfig {
    let forwarders = servers.iter().map(|server| (IpAddr::from(*server), false)).collect();
    ResolverConfig { forwarders, ..ResolverConfig::default() }
}

#[test]
fn server_that_the_host_does_not_use_needs_a_restart() {
    let (problem, hint) = forwarding_to(&[FALLBACK]).outdated_forwarders("web", &[ROUTER.into()]).unwrap();
    assert!(problem.contains("Docker still forwards the DNS queries of web to 8.8.8.8"), "{problem}");
    assert_eq!(hint, "run `docker restart web`");

    let (problem, hint) = forwarding_to(&[FALLBACK]).outdated_forwarders("web", &[]).unwrap();
    assert!(problem.contains("its host has no DNS server"), "{problem}");
    assert_eq!(hint, "add one to /etc/resolv.conf on the host, and then run `docker restart web`");
}

#[test]
fn server_of_the_host_or_of_the_user_is_not_outdated() {
    let chosen = ResolverConfig { has_own_forwarders: true, ..forwarding_to(&[FALLBACK]) };
    for config in [chosen, forwarding_to(&[FALLBACK, ROUTER]), forwarding_to(&[])] {
        assert_eq!(config.outdated_forwarders("web", &[ROUTER.into()]), None, "{config:?}");
    }
}
