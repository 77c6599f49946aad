//! The table that gives a return path to whatever the host sends to its LAN containers.

use std::net::IpAddr;

use ipnet::IpNet;
use model::FindingCode;

use super::{InterfaceName, Table, Text};

const NAME: &str = "trunkline-lan-access";

/// Containers reply to the LAN directly, and none of its devices may pose as the host by routing through it.
/// Their packets can also arrive on the host-access interface, or on a second NIC.
const RULES: &str = r#"
    oifname ${link} ${ip} daddr ${subnet} ${ip} saddr ${own} return
    oifname ${link} ${ip} daddr ${subnet} iifname ${parent} ct status & dnat == 0 return
    oifname ${link} ${ip} daddr ${subnet} iifname ${link} ct status & dnat == 0 return
    oifname ${link} ${ip} saddr ${subnet} meta iiftype ether ct status & dnat == 0 return
    ${if_gateway} oifname ${link} ${ip} daddr ${subnet} ${ip} saddr != ${subnet} return
    oifname ${link} ${ip} daddr ${subnet} snat ${ip} to ${source}"#;

/// The host's path to its containers in one subnet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Path {
    /// The host-access interface.
    pub link: InterfaceName,
    /// Its parent, unless nft cannot express that name.
    pub parent: Option<InterfaceName>,
    /// The subnet.
    pub subnet: IpNet,
    /// The address from which the host reaches the containers.
    pub source: IpAddr,
    /// The addresses at which the containers reach the host, in the subnet's family.
    pub own: Vec<IpAddr>,
    /// Whether the host is the containers' gateway, and thus gets their replies to other subnets anyway.
    pub is_gateway: bool,
}

/// Builds the table, which is needed only if there are `paths`.
pub fn table(paths: &[Path]) -> Table {
    let rules = Text::new(include_str!("lan_access.nft")).with("paths", paths.iter().map(rules).collect::<Text>());
    Table { is_needed: !paths.is_empty(), ..Table::new(Text::new(NAME), FindingCode::ConfigurationDrift, rules) }
}

fn rules(path: &Path) -> Text {
    Text::new(RULES)
        .when("if_gateway", path.is_gateway)
        .with("ip", if path.source.is_ipv4() { "ip" } else { "ip6" })
        .with("link", &path.link)
        .with("parent", path.parent.as_ref())
        .with("subnet", path.subnet)
        .with("own", path.own.clone())
        .with("source", path.source)
}
