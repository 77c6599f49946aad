//! The table that publishes ports on the addresses of a macvlan or ipvlan container. See [`crate::ports`].

use model::{FindingCode, PortMap, PortProtocol};

use super::{Table, Text, replies};
use crate::LinkTag;

/// Builds the table for the interface with `tag`, which is needed only if `map` translates a port.
pub fn table(tag: LinkTag, map: &PortMap) -> Table {
    // A map would be shorter, but nft 1.0.6 crashes when it lists one that a later version wrote into a rule.
    let mut translations = Vec::new();
    for protocol in PortProtocol::ALL {
        let rule = Text::new("${protocol} dport ${published} dnat to :${own}").with("protocol", protocol);
        for (published, own) in map.pairs(protocol) {
            translations.push(rule.clone().with("published", published).with("own", own));
        }
    }

    let name = Text::new("trunkline-ports-${tag}").with("tag", tag);
    let build = |rules| Table::new(name.clone(), FindingCode::PortMappingBroken, rules);
    let nat =
        Text::new(include_str!("ports.nft")).with("tag", tag.0).with("translations", Text::from_iter(translations));
    let table = Table { is_needed: !map.is_empty(), ..build(nat.clone()) };
    if map.pairs(PortProtocol::Udp).next().is_none() {
        return table;
    }

    // NAT gives a UDP reply the published port only if it is from the address that was asked.
    Table { fallback: Some(table.rules), ..build(Text::from_iter([nat, replies::udp_sources()])) }
}
