//! The tables that decide which frames enter and leave an overlay.

use model::Settings;
use model::view::MulticastMode;
use trunkline_plan::nft::vxlan::VxlanPolicy;
use trunkline_plan::nft::vxlan::VxlanSenders::{self, Any, Members, MembersAnd};
use trunkline_plan::nft::{Abilities, Entry, Table, anti_spoofing, multicast};

use crate::{MAC, assert_has, has, network, pair, parse};

fn overlay(options: &[(&str, &str)]) -> Settings {
    network("overlay", &[&[("vxlanid_list", "5000")], options].concat()).settings
}

fn bridge_table(settings: &Settings) -> Table {
    let abilities = Abilities { can_rewrite: true, has_port_filter: true };
    anti_spoofing::table(settings, &[parse("10.0.0.0/24")], MAC, [pair("10.0.0.5")].into_iter(), abilities)
}

/// Describes overlays on port 4789, whose VNIs count from 1.
fn policy(overlays: &[VxlanSenders]) -> VxlanPolicy {
    let mut policy = VxlanPolicy { ports: [4789].into(), members: [parse("192.0.2.1")].into(), ..Default::default() };
    for (vni, senders) in (1_u32..).zip(overlays) {
        policy.overlays.insert((4789, vni.try_into().unwrap()), *senders);
    }
    policy
}

#[test]
fn only_an_overlay_with_a_group_accepts_frames_from_unknown_hosts() {
    let drop_unknown = format!("meta priority {} drop", 0x7473_0000);
    assert_has(&bridge_table(&overlay(&[])), &drop_unknown);
    assert_has(&bridge_table(&overlay(&[("remote", "192.0.2.9")])), &drop_unknown);
    assert!(!has(&bridge_table(&overlay(&[("group", "239.1.1.1"), ("parent", "eth0")])), &drop_unknown));
}

#[test]
fn internal_overlay_delivers_outside_destinations_only_to_routers() {
    assert!(!has(&bridge_table(&overlay(&[])), "chain destinations"));
    for (options, has_local_router, may_have_remote_router) in [
        (&[][..], false, false),
        (&[("routers", "10.0.0.4/30")], true, true),
        (&[("routers", "10.0.0.8/30")], false, true),
        (&[("remote", "192.0.2.9")], false, true),
    ] {
        let table = bridge_table(&Settings { internal: true, ..overlay(options) });
        assert_has(&table, "ip daddr { 10.0.0.0/24 } accept");
        assert_eq!(has(&table, &format!("routers {{ {MAC} }}")), has_local_router, "{options:?}");
        assert_eq!(has(&table, "@routers accept oifname"), may_have_remote_router, "{options:?}");
    }
}

#[test]
fn arp_crosses_hosts_only_for_floating_ips() {
    assert!(!has(&bridge_table(&overlay(&[])), "chain floating_in"));
    let table = bridge_table(&overlay(&[("floating_ips", "10.0.0.100")]));
    assert_has(&table, "@nh,112,32 { 0x0a000064 } @ll,96,16 set 0x0806");
}

#[test]
fn configured_peer_may_send_only_to_its_own_overlay() {
    let mut policy = policy(&[Members, MembersAnd(parse("192.0.2.9")), Any]);
    policy.overlays.insert((8472, parse("4")), Members);
    let table = policy.table();
    assert!(table.is_needed);
    assert_has(&table, "members4 { 192.0.2.1 }");
    assert_has(&table, "ip saddr 192.0.2.9 @th,96,24 2 accept");
    assert_has(&table, "ip daddr 192.0.2.9 counter drop");
    assert_has(&table, "@th,96,24 != { 1, 2 } meta priority set");
    assert_has(&table, "udp dport 4789 counter drop");
    assert!(!VxlanPolicy::default().table().is_needed);
}

#[test]
fn vxlan_port_is_closed_to_bridges_unless_others_may_need_it() {
    let rule = r#"meta iifkind "bridge" fib daddr type local counter drop"#;
    assert!(!has(&policy(&[Members]).table(), rule));
    for (overlays, is_closed) in [(&[Members][..], true), (&[Members, Any], false), (&[], false)] {
        let table = VxlanPolicy { exclusive: [4789].into(), ..policy(overlays) }.table();
        assert_eq!(has(&table, rule), is_closed, "{overlays:?}");
    }
}

#[test]
fn disguised_vxlan_is_recognized_for_the_overlays_of_other_hosts_too() {
    let trusted = [(4789, parse("2")), (8472, parse("3"))].into();
    assert_has(&VxlanPolicy { trusted, ..policy(&[Members]) }.table(), "@th,96,32 { 256, 512 } jump disguised_4789");
}

#[test]
fn vxlan_is_tracked_only_for_a_firewall_that_needs_it() {
    assert_has(&policy(&[Members]).table(), "@th,96,32 { 256 } notrack");
    assert!(!has(&VxlanPolicy { tracked: [4789].into(), ..policy(&[Members]) }.table(), "notrack"));
}

#[test]
fn report_stays_on_its_host_if_all_of_its_groups_are_link_local() {
    let table = multicast::table(MulticastMode::Flood);
    assert_has(&table, "@th,48,16 2 @th,72,48 0xe00000 @th,136,48 0xe00000 drop");
    assert_has(&table, "@th,48,16 2 @th,72,40 0xff02 @th,232,40 0xff02 drop");
}

#[test]
fn kernel_adds_the_groups_that_bypass_the_mdb() {
    let (set, entry) = multicast::bypass(parse("239.1.1.1"));
    assert_eq!(entry, Entry::new(vec![239, 1, 1, 1]));
    assert!(multicast::table(MulticastMode::Mdb).sets[set].is_dynamic);
    assert!(multicast::table(MulticastMode::Flood).sets.is_empty());
}
