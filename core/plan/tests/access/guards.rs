//! The interfaces of a guard, and the addresses that it lets its container use.

use model::MacvlanMode;
use trunkline_plan::{LinkKind, guard};

use crate::{MAC, container, lan, network, pair, parse};

#[test]
fn container_gets_only_a_veth_into_its_own_guard() {
    let endpoint = container();
    assert_eq!(guard::namespace_name(&endpoint.id), "guard-090909090909");

    let namespace = ("/run/guard".into(), endpoint.attachment.namespace.clone());
    let link = guard::endpoint(&lan(), &endpoint, namespace.clone(), Some(9000)).link;
    assert_eq!(link.mtu, Some(9000));
    assert!(matches!(link.kind, LinkKind::Veth(Some(peer)) if peer.netns == Some(namespace)));
}

#[test]
fn uplink_takes_the_place_of_the_container_on_the_parent() {
    let network = network("macvlan", &[("macvlan_mode", "private"), ("mtu", "1400"), ("bcqueuelen", "2000")]);
    let [uplink, port] = guard::links(&network, &container(), Some(9000)).unwrap();
    assert_eq!(uplink.link.kind, LinkKind::Macvlan(MacvlanMode::Private));
    assert_eq!(uplink.link.lower, network.parent);
    assert_eq!(uplink.link.mac, Some(MAC));
    assert_eq!(uplink.link.broadcast_queue, network.settings.broadcast_queue);
    assert_eq!([uplink.link.mtu, port.link.mtu], [Some(1400); 2]);
}

#[test]
fn guard_has_no_address_at_which_it_could_be_reached() {
    for plan in guard::links(&lan(), &container(), None).unwrap() {
        assert!(plan.addresses.is_empty());
        let sysctls = Vec::from_iter(plan.sysctls.iter().map(|sysctl| format!("{}={}", sysctl.key, sysctl.value)));
        assert_eq!(sysctls, ["disable_ipv6=1"]);
    }
}

#[test]
fn rootless_container_cannot_claim_a_floating_ip() {
    let mut settings = lan().settings;
    settings.floating_ips = vec![parse("10.0.0.100")];
    let leased = Some(parse("fd00::77"));
    let mut endpoint = container();
    let all = ["10.0.0.5", "fd00::5", "fd00::77", "10.0.0.100"].map(pair);
    assert_eq!(guard::sources(&settings, &endpoint, leased), all);

    endpoint.container.rootless = true;
    assert_eq!(guard::sources(&settings, &endpoint, leased), all[..3]);
}

#[test]
fn autoconfigured_address_derives_from_the_own_mac_address() {
    for address in ["fe80::42:c0ff:fea8:114", "2001:db8::42:c0ff:fea8:114"] {
        assert!(guard::is_autoconfigured(&container(), parse(address)), "{address}");
    }
    for address in ["fe80::42:c0ff:fea8:115", "fe80::242:c0ff:fea8:114", "fd00::5", "10.0.0.5"] {
        assert!(!guard::is_autoconfigured(&container(), parse(address)), "{address}");
    }
}
