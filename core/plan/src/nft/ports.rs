//! The table that publishes and closes the ports of a macvlan or ipvlan container. See [`crate::ports`].

use model::{FindingCode, PortMap, PortProtocol};

use super::element::Field;
use super::{Element, Table, Text, replies};
use crate::LinkTag;
use crate::ports::{Exposure, Surroundings};

/// Translates one port. The rules restate the packet's address, because Linux before 5.10.122, 5.15.47 and 5.19 accepts
/// `dnat to :PORT` in an inet table but does nothing (`nft_nat_inet_eval` in net/netfilter/nft_nat.c).
const TRANSLATION: &str = "${protocol} dport ${published} dnat ip to ip daddr : ${own}
                           ${protocol} dport ${published} dnat ip6 to ip6 daddr : ${own}";

/// The start of each table's name. `explain` recognizes this module's rules by this and by the names of their chains.
pub const NAME_PREFIX: &str = "trunkline-ports-";
/// The chain that closes the ports that are published only on an address outside the LAN.
pub const PRIVATE_CHAIN: &str = "private_port";
/// The chain that closes the unpublished ports to other networks over IPv6.
pub const INTERNET_CHAIN: &str = "from_internet";
/// The chain that keeps a container from routing between its networks.
pub const ROUTING_CHAIN: &str = "between_networks";

/// Returns the name of the table for the interface with `tag`.
pub fn name(tag: LinkTag) -> Text {
    Text::new("${prefix}${tag}").with("prefix", NAME_PREFIX).with("tag", tag)
}

/// Builds the table for the interface with `tag`, which is needed only if it translates or closes something.
pub fn table(tag: LinkTag, exposure: &Exposure, surroundings: &Surroundings) -> Table {
    let map = PortMap::new(&exposure.published);
    let has_filter = exposure.internet.is_some() || !exposure.private.is_empty();

    let mut parts = Vec::new();
    if !map.is_empty() {
        parts.push(Text::new(include_str!("ports.nft")).with("translations", translations(&map)));
    }
    if has_filter {
        parts.push(filter(exposure));
    }
    // A table that exists anyway gets the rules in advance, so that a second network needs no `nft` process.
    if exposure.blocks_routing && (surroundings.has_other_network || !parts.is_empty()) {
        parts.push(Text::new(include_str!("ports_routing.nft")));
    }

    let is_needed = !parts.is_empty();
    let common = Text::from_iter(parts)
        .with("tag", tag.0)
        .with("table", name(tag))
        .with("private_chain", PRIVATE_CHAIN)
        .with("internet_chain", INTERNET_CHAIN)
        .with("routing_chain", ROUTING_CHAIN);
    let fallback = common.clone().with("deny", "drop");
    let mut rules = common.with("deny", "reject");
    // NAT gives a UDP reply the published port only if it is from the address that was asked.
    if map.pairs(PortProtocol::Udp).next().is_some() {
        rules = Text::from_iter([rules, replies::udp_sources()]);
    }

    let mut table = Table { is_needed, ..Table::new(name(tag), FindingCode::ConfigurationDrift, rules) };
    if fallback != table.rules {
        table.fallback = Some(fallback);
    }
    if has_filter {
        for address in &exposure.project {
            table.elements.insert(Element::address(["project4", "project6"], *address));
        }
        for prefix in &surroundings.prefixes {
            table.elements.insert(Element::new("prefixes", [Field::Address(prefix.addr().into())]));
        }
    }
    table
}

/// Returns the rules for each port in `map`.
fn translations(map: &PortMap) -> Text {
    // A map would be shorter, but nft 1.0.6 crashes when it lists one that a later version wrote into a rule.
    let mut translations = Vec::new();
    for protocol in PortProtocol::ALL {
        let rules = Text::new(TRANSLATION).with("protocol", protocol);
        for (published, own) in map.pairs(protocol) {
            translations.push(rules.clone().with("published", published).with("own", own));
        }
    }
    Text::from_iter(translations)
}

fn filter(exposure: &Exposure) -> Text {
    let mut private = Vec::new();
    for (protocol, ports) in &exposure.private {
        let rule = Text::new("${protocol} dport ${ports} goto ${private_chain}");
        private.push(rule.with("protocol", *protocol).with("ports", ports.clone()));
    }

    let mut public = Vec::new();
    for ports in exposure.internet.iter().flatten() {
        let rule = Text::new("meta l4proto ${protocol} ct original proto-dst ${ports} accept");
        public.push(rule.with("protocol", ports.protocol).with("ports", ports.host_ports()));
    }

    Text::new(include_str!("ports_filter.nft"))
        .when("if_internet", exposure.internet.is_some())
        .with("subnets", exposure.subnets.clone())
        .with("private", Text::from_iter(private))
        .with("public", Text::from_iter(public))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_translation_names_its_family_for_old_kernels() {
        let exposure = Exposure { published: vec!["80:8096".parse().unwrap()], ..Exposure::default() };
        let built = table(LinkTag(7), &exposure, &Surroundings::default());
        let rules: Vec<&str> = built.rules.as_str().lines().filter(|line| line.contains("dnat")).collect();
        assert_eq!(rules, ["tcp dport 80 dnat ip to ip daddr : 8096", "tcp dport 80 dnat ip6 to ip6 daddr : 8096"]);
    }
}
