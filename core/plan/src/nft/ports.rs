//! The table that publishes ports on the addresses of a macvlan or ipvlan container. See [`crate::ports`].

use model::{FindingCode, PortMap, PortProtocol};

use super::{Table, Text, replies};
use crate::LinkTag;

/// Translates one port. The rules restate the packet's address, because Linux before 5.10.122, 5.15.47 and 5.19 accepts
/// `dnat to :PORT` in an inet table but does nothing (`nft_nat_inet_eval` in net/netfilter/nft_nat.c).
const TRANSLATION: &str = "${protocol} dport ${published} dnat ip to ip daddr : ${own}
                           ${protocol} dport ${published} dnat ip6 to ip6 daddr : ${own}";

/// Builds the table for the interface with `tag`, which is needed only if `map` translates a port.
pub fn table(tag: LinkTag, map: &PortMap) -> Table {
    // A map would be shorter, but nft 1.0.6 crashes when it lists one that a later version wrote into a rule.
    let mut translations = Vec::new();
    for protocol in PortProtocol::ALL {
        let rules = Text::new(TRANSLATION).with("protocol", protocol);
        for (published, own) in map.pairs(protocol) {
            translations.push(rules.clone().with("published", published).with("own", own));
        }
    }

    let name = Text::new("trunkline-ports-${tag}").with("tag", tag);
    let build = |rules| Table::new(name.clone(), FindingCode::ConfigurationDrift, rules);
    let nat =
        Text::new(include_str!("ports.nft")).with("tag", tag.0).with("translations", Text::from_iter(translations));
    let table = Table { is_needed: !map.is_empty(), ..build(nat.clone()) };
    if map.pairs(PortProtocol::Udp).next().is_none() {
        return table;
    }

    // NAT gives a UDP reply the published port only if it is from the address that was asked.
    Table { fallback: Some(table.rules), ..build(Text::from_iter([nat, replies::udp_sources()])) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_translation_names_its_family_for_old_kernels() {
        let map = PortMap::new(&["80:8096".parse().unwrap()]);
        let built = table(LinkTag(7), &map);
        let rules: Vec<&str> = built.rules.as_str().lines().filter(|line| line.contains("dnat")).collect();
        assert_eq!(rules, ["tcp dport 80 dnat ip to ip daddr : 8096", "tcp dport 80 dnat ip6 to ip6 daddr : 8096"]);
    }
}
