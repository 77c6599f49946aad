//! The table that governs IGMP and MLD on an overlay, and that keeps multicast independent of the daemon.

use std::net::IpAddr;

use model::FindingCode;
use model::view::MulticastMode;

use super::{Entry, Table, Text, element};

/// The table's name, in the bridge family.
pub const NAME: &str = "trunkline-multicast";

/// The sets of the IPv4 and IPv6 groups that bypass the MDB.
pub const BYPASS: [&str; 2] = ["bypass4", "bypass6"];

/// The number of link-local groups in a report up to which the report is kept on its host.
const MAX_LOCAL_RECORDS: u32 = 6;

/// Builds the table for `mode`. All groups bypass the MDB at first.
pub fn table(mode: MulticastMode) -> Table {
    let igmp = rules(32, "48 0xe00000")
        .with("protocol", "igmp")
        .with("is_message", "meta protocol ip meta l4proto igmp")
        .with("ip", "ip")
        .with("bypass", BYPASS[0])
        .with("destination", "@nh,128,32")
        .with("link_local", "224.0.0.0/24")
        .with("query", "0x11")
        .with("report", "0x22")
        .with("old_reports", "{ 0x12, 0x16 }");

    let mld = rules(128, "40 0xff02")
        .with("protocol", "mld")
        .with("is_message", "meta protocol ip6 meta l4proto ipv6-icmp")
        .with("ip", "ip6")
        .with("bypass", BYPASS[1])
        .with("destination", "@nh,192,128")
        .with("link_local", "ff02::/16")
        .with("query", "130")
        .with("report", "143")
        .with("old_reports", "131");

    let rules = Text::from_iter([igmp, mld]).when("if_mdb", mode == MulticastMode::Mdb);
    Table::new(Text::new(NAME), FindingCode::OverlayFilterMissing, rules.with("vxlan", crate::overlay::VXLAN))
}

/// Returns the template for addresses of `bits` bits. `local_record` has the length and the value of the bits that
/// follow the type in a record without sources for a link-local group.
fn rules(bits: u32, local_record: &'static str) -> Text {
    let local_reports: Text = (1..=MAX_LOCAL_RECORDS).map(|count| local_report(count, bits)).collect();
    Text::new(include_str!("multicast.nft"))
        .with("local_reports", local_reports.with("record", local_record))
        .with("bits", bits)
}

/// Builds the rule that drops a report whose `count` records are all for link-local groups.
fn local_report(count: u32, bits: u32) -> Text {
    let mut rule = Text::new("${is_message} @th,0,8 ${report} @th,48,16 ${count} ${next} drop").with("count", count);
    for index in 0..count {
        let record = Text::new("@th,${at},${record} ${next}").with("at", 72 + index * (32 + bits));
        rule = rule.with("next", record);
    }
    rule.with("next", "")
}

/// Returns the set and the entry that make `group` bypass the MDB. The unspecified address stands for all groups.
pub fn bypass(group: IpAddr) -> (&'static str, Entry) {
    (element::for_family(BYPASS, group), Entry::new(element::octets(group)))
}
