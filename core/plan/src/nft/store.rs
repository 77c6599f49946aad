//! The host's table that protects the etcd of a managed cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::FindingCode;

use super::{Element, Table, Text};

/// The table's name.
pub const NAME: &str = "trunkline-store";

/// Who may connect to etcd.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreAccess {
    /// etcd's TCP ports.
    pub ports: BTreeSet<u16>,
    /// The addresses on which the members listen, and from which they connect. They include this host's.
    pub members: BTreeSet<IpAddr>,
    /// The IDs of the local users that may connect to any member.
    pub users: BTreeSet<u32>,
}

impl StoreAccess {
    /// Builds the table, which is needed only if there are ports.
    pub fn table(&self) -> Table {
        let rules = Text::new(include_str!("store.nft"))
            .with("ports", Vec::from_iter(self.ports.iter().copied()))
            .with("users", Vec::from_iter(self.users.iter().copied()));
        let table = Table::new(Text::new(NAME), FindingCode::StoreUnprotected, rules);

        Table {
            is_needed: !self.ports.is_empty(),
            elements: self.members.iter().map(|member| Element::address(["members4", "members6"], *member)).collect(),
            // A reset makes a member that is not admitted yet try another server at once.
            rules: table.rules.clone().with("deny", "reject with tcp reset"),
            fallback: Some(table.rules.clone().with("deny", "drop")),
            ..table
        }
    }
}
