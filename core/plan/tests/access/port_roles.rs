//! Where the port filter runs, and from which checks it exempts a port.

use model::MacAddr;
use trunkline_plan::port_filter::{self, Attachment, Isolation, Role, maps};
use trunkline_plan::shaping::{Change, Hook, Observed, Queues};

use crate::{MAC, container, lan, network, pair, parse, words};

// The flags of `struct port` in platform/kernel/bpf/maps.h.
const REDIRECTS: u8 = 1;
const IS_ROUTER: u8 = 2;
const HAS_SLAAC: u8 = 4;
const HAS_VRRP: u8 = 8;
const IS_HOST: u8 = 16;

const FILTER: Attachment = Attachment { program: 40, port: 1 };

fn flags(role: Role) -> u8 {
    let (_, port) = maps::port(1, role, 0, 0, None);
    port[1]
}

#[test]
fn guard_makes_only_the_exceptions_that_the_network_asks_for() {
    let mut settings = lan().settings;
    let mut endpoint = container();
    settings.via = vec![parse("10.0.0.9")];
    assert_eq!(flags(Role::guard(&settings, &endpoint)), 0);

    settings.floating_ips = vec![parse("10.0.0.100")];
    assert_eq!(flags(Role::guard(&settings, &endpoint)), HAS_VRRP);
    endpoint.container.rootless = true;
    assert_eq!(flags(Role::guard(&settings, &endpoint)), 0);

    settings.accept_ra = true;
    assert_eq!(flags(Role::guard(&settings, &endpoint)), HAS_SLAAC);
    settings.via = vec![parse("10.0.0.5")];
    assert_eq!(flags(Role::guard(&settings, &container())), HAS_VRRP | HAS_SLAAC | IS_ROUTER);
}

#[test]
fn only_a_router_sends_from_any_address_on_an_overlay() {
    for (routers, expected) in [("10.0.0.4/30", IS_ROUTER), ("10.0.0.8/30", 0)] {
        let settings = network("overlay", &[("routers", routers)]).settings;
        assert_eq!(flags(Role::overlay(&settings, &container())) & IS_ROUTER, expected);
    }
}

#[test]
fn frames_skip_the_bridge_only_if_that_skips_no_rule_or_limit() {
    for (internal, multicast, expected) in [(false, false, REDIRECTS), (true, false, 0), (false, true, 0)] {
        let mut overlay = network("overlay", &[]);
        overlay.settings.internal = internal;
        overlay.settings.multicast = multicast;
        assert_eq!(flags(Role::overlay(&overlay.settings, &container())), expected);
        assert_eq!(flags(Role::tunnel(&overlay)), expected);
    }

    let limited = network("overlay", &[("egress_rate", "10mbit")]);
    assert_eq!(flags(Role::overlay(&limited.settings, &container())), 0);
    assert_eq!(flags(Role::host_access(Some(MAC))), IS_HOST);
}

#[test]
fn isolated_port_is_filtered_in_both_directions() {
    for (role, without_policy) in
        [(Role::SANDBOX, &[][..]), (Role::ORPHAN, &[Hook::Receive]), (Role::on_host(Some(MAC)), &Hook::BOTH)]
    {
        assert_eq!(role.hooks(false), without_policy);
        assert_eq!(role.hooks(true), Hook::BOTH);
    }
}

#[test]
fn container_gets_the_frames_for_its_mac_address_and_the_uplink_all_others() {
    let port = Role::guard(&lan().settings, &container());
    let uplink = Role::uplink(&container());
    let tunnel = Role::tunnel(&network("overlay", &[]));
    let roles = [port, uplink, tunnel, Role::ORPHAN];

    let targets = roles.map(|role| maps::station(role, 3, 12).map(|(_, index)| index));
    assert_eq!(targets, [Some(words(&[12])), None, Some(words(&[0])), None]);
    assert_eq!(roles.map(Role::is_uplink), [false, true, true, false]);
    assert_eq!(roles.map(Role::needs_all_multicast), [false, true, false, false]);
}

#[test]
fn entries_have_the_layout_of_the_program() {
    let isolation = Isolation { ruleset: 5, ingress: 6, egress: 7 };
    let (key, port) = maps::port(9, Role::on_host(Some(MAC)), 3, 4, Some(isolation));
    assert_eq!((key.map.name(), key.bytes), ("ports", words(&[9])));
    assert_eq!(port, [&[2, 0][..], &MAC.0, &words(&[3, 4, 5, 6, 7])].concat());

    let address = [&words(&[4])[..], &[10, 0, 0, 5], &[0; 12]].concat();
    let (key, _) = maps::source(3, pair("10.0.0.5"));
    assert_eq!((key.map.name(), key.bytes), ("sources", [&words(&[3])[..], &MAC.0, &[0; 2], &address].concat()));
    assert_eq!(maps::floating(parse("10.0.0.100")).mac, MacAddr([0; 6]));

    let (key, owner) = maps::owner(3, parse("10.0.0.5"), 9);
    assert_eq!((key.map.name(), key.bytes), ("owners", [words(&[3]), address].concat()));
    assert_eq!(owner, words(&[9]));

    // The 16 bits of a tc filter must hold the hook too.
    assert_eq!(port_filter::MAX_PORT, 0x7fff);
}

#[test]
fn missing_or_outdated_filter_is_replaced_on_the_way_to_the_container_first() {
    let expected = [Hook::Transmit, Hook::Receive].map(|hook| Change::PutPortFilter { link: 2, hook, filter: FILTER });
    for current in [None, Some(Attachment { program: 39, ..FILTER }), Some(Attachment { port: 2, ..FILTER })] {
        let observed = Queues { port_filters: [current; 2], ..Queues::default() };
        assert_eq!(port_filter::delta(2, FILTER, &Hook::BOTH, &observed), expected);
    }
}

#[test]
fn filter_is_removed_only_where_it_exists_and_is_not_needed() {
    let filtered = Queues { port_filters: [Some(FILTER); 2], ..Queues::default() };
    let deletions = Hook::BOTH.map(|hook| Change::DeletePortFilter(2, hook));
    assert_eq!(port_filter::delta(2, FILTER, &[Hook::Receive], &filtered), deletions[1..]);
    assert_eq!(port_filter::delta(3, FILTER, &[], &Queues::default()), []);

    assert_eq!(port_filter::scope(vec![2, 3]).released, [2, 3]);
    let observed = Observed { links: [(2, filtered), (3, Queues::default())].into(), ..Observed::default() };
    assert_eq!(port_filter::release(&observed), deletions);
}

#[test]
fn without_the_filter_containers_lose_their_checksum_offload() {
    let disabled = Queues { completes_checksums: true, ..Queues::default() };
    let observed = Observed { links: [(2, disabled), (3, Queues::default())].into(), ..Observed::default() };
    assert_eq!(port_filter::fallback(&observed), [Change::DisableOffload(3)]);
}
