//! The tables that support the routing rules of [`crate::replies`].

use std::net::IpAddr;

use model::FindingCode;

use super::element::Field;
use super::{Element, Table, Text, element};
use crate::replies::MARK;

/// Builds a container's table. Its fallback is for a kernel that forbids rewriting packets in a user namespace.
pub fn container() -> Table {
    let build = |rules| Table::new(Text::new("trunkline-replies"), FindingCode::ConfigurationDrift, rules);
    let marks = Text::new(include_str!("replies.nft")).with("mark", MARK);
    Table { fallback: Some(build(marks.clone()).rules), ..build(Text::from_iter([marks, udp_sources()])) }
}

/// Builds the rules that send a UDP reply from the address that was asked. They rewrite packets, and have only dynamic
/// sets, so a fallback can omit them.
pub(super) fn udp_sources() -> Text {
    // The timeout is that of connection tracking for a UDP stream.
    Text::new(include_str!("replies_udp.nft")).with("limits", "timeout 2m; size 65535;")
}

/// Builds the host's table for the [hairpins](crate::replies::hairpins) of all containers, if they have any.
pub fn host(hairpins: impl Iterator<Item = [IpAddr; 2]>) -> Table {
    let rules = Text::new(include_str!("hairpin.nft"));
    let mut table = Table::new(Text::new("trunkline-hairpin"), FindingCode::ConfigurationDrift, rules);
    for pair in hairpins {
        table.elements.insert(Element::new(element::for_family(["own4", "own6"], pair[0]), pair.map(Field::Address)));
    }
    Table { is_needed: !table.elements.is_empty(), ..table }
}
