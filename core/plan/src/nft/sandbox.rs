//! The table in the sandbox of an isolated macvlan or ipvlan interface. It knows nothing about the policies' rules.

use model::FindingCode;

use super::{Table, Text};
use crate::LinkTag;

/// The start of each table's name.
pub const NAME_PREFIX: &str = "trunkline-policy-";

/// Builds the table that lets the interface with `tag` send only from the sandbox's own addresses.
pub fn sources(tag: LinkTag) -> Table {
    table(tag, None)
}

/// Builds the table that closes the interface with `tag` while it cannot have the port filter yet.
pub fn hold(tag: LinkTag) -> Table {
    table(tag, Some(Text::new(include_str!("sandbox_hold.nft"))))
}

fn table(tag: LinkTag, hold: Option<Text>) -> Table {
    let name = Text::new("${prefix}${tag}").with("prefix", NAME_PREFIX).with("tag", tag);
    let rules = Text::new(include_str!("sandbox.nft")).with("hold", hold).with("tag", tag.0);
    Table::new(name, FindingCode::PolicyNotEnforced, rules)
}
