//! Tests what `explain` says about the search domains through which Podman's containers find each other.

use super::{lan, start_as_root};

#[test]
fn neighbor_on_a_bridge_and_the_lan_is_reached_without_a_warning() {
    let (_switch, host, _router, _upstream) = lan();
    let fixture = start_as_root(&host);
    fixture.run("cache", "--network lan --network back:ip=10.89.0.9");

    // Podman chooses the order of the two domains at random.
    for (name, domain) in [("first", "dns.podman"), ("second", "dns.trunkline")] {
        fixture.run(name, &format!("--network lan --network back --dns-search {domain}"));
        let explained = fixture.output(&format!("explain -4 {name} cache"));
        assert!(explained.starts_with("Reachable") && explained.contains("10.89.0.9"), "{explained}");
        assert!(!explained.contains("Warning"), "{explained}");
    }
}
