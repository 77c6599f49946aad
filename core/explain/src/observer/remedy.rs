//! The changes to a firewall that let a packet pass, and their commands.
//!
//! Root runs these commands, and the host that proposes one may be compromised. Hosts therefore exchange only this
//! description, which cannot express any other command. An exception admits only the probe's addresses and port.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

use model::Family;
use serde::{Deserialize, Serialize};

use crate::Protocol;

// ICMPv6 types (RFC 4861 section 4).
const NEIGHBOR_SOLICITATION: u8 = 135;
const NEIGHBOR_ADVERTISEMENT: u8 = 136;

/// A change to the firewall of one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Remedy {
    /// Accept these packets at the top of a chain.
    Accept(Chain, Vec<Packet>),
    /// Accept ARP or neighbor discovery at the top of a chain.
    AcceptNeighbors(Chain, Family),
    /// Allow a request in ufw, which dropped it in this netfilter hook.
    Ufw(String, Packet),
    /// Allow a request in firewalld, which dropped it in this netfilter hook.
    Firewalld(String, Packet),
    /// Delete the rule with this nftables handle, or at this position of an iptables chain.
    DeleteRule(Chain, u64),
    /// Delete the root qdisc of this interface.
    DeleteQdisc(String),
}

/// A netfilter chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    /// The table's nftables family, such as `ip6`.
    pub family: String,
    /// The table's name.
    pub table: String,
    /// The chain's name.
    pub name: String,
    /// Whether iptables manages the chain.
    pub iptables: bool,
}

/// The packets in one direction between a client and a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packet {
    /// Source address.
    pub source: IpAddr,
    /// Destination address.
    pub destination: IpAddr,
    /// Transport protocol.
    pub protocol: Protocol,
    /// The service's port. `None` for ICMP.
    pub port: Option<u16>,
    /// Whether the service is the source.
    pub is_reply: bool,
    /// Whether only the packets of established connections are meant.
    pub established: bool,
}

impl Remedy {
    /// Returns the shell command, or `None` if a name in it is not [plain](is_plain).
    pub fn command(&self) -> Option<String> {
        match self {
            Self::Accept(chain, packets) => {
                let commands = packets.iter().map(|packet| chain.accept(&packet.matches(chain.iptables)));
                let commands = commands.collect::<Option<Vec<_>>>()?;
                if commands.is_empty() { None } else { Some(commands.join(" && ")) }
            }
            Self::AcceptNeighbors(chain, Family::Ipv4) => chain.accept("arp ptype ip"),
            Self::AcceptNeighbors(chain, Family::Ipv6) => {
                let prefix = if chain.iptables { "-p icmpv6 --icmpv6-type" } else { "icmpv6 type" };
                let solicitations = chain.accept(&format!("{prefix} {NEIGHBOR_SOLICITATION}"))?;
                let advertisements = chain.accept(&format!("{prefix} {NEIGHBOR_ADVERTISEMENT}"))?;
                Some(format!("{solicitations} && {advertisements}"))
            }
            Self::Ufw(hook, packet) => packet.ufw(hook),
            Self::Firewalld(hook, packet) => packet.firewalld(hook).map(|commands| commands.join(" && ")),
            Self::DeleteRule(chain, rule) if chain.iptables => chain.edit("-D").map(|edit| format!("{edit} {rule}")),
            Self::DeleteRule(chain, handle) => chain.edit("delete").map(|edit| format!("{edit} handle {handle}")),
            Self::DeleteQdisc(link) if is_plain(link) => Some(format!("tc qdisc del dev {link} root")),
            Self::DeleteQdisc(_) => None,
        }
    }
}

impl Chain {
    /// Returns the start of a command that applies `verb` to a rule of the chain.
    fn edit(&self, verb: &str) -> Option<String> {
        let Self { family, table, name, iptables } = self;
        if ![family, table, name].into_iter().all(|word| is_plain(word)) {
            return None;
        }
        if !iptables {
            return Some(format!("nft {verb} rule {family} {table} {name}"));
        }

        let program = if family == "ip6" { "ip6tables" } else { "iptables" };
        if table == "filter" {
            Some(format!("{program} {verb} {name}"))
        } else {
            Some(format!("{program} -t {table} {verb} {name}"))
        }
    }

    fn accept(&self, matches: &str) -> Option<String> {
        let (verb, verdict) = if self.iptables { ("-I", "-j ACCEPT") } else { ("insert", "accept") };
        let edit = self.edit(verb)?;
        Some(format!("{edit} {matches} {verdict}"))
    }
}

impl Packet {
    fn transport(&self) -> String {
        let is_icmpv6 = self.protocol == Protocol::Icmp && self.source.is_ipv6();
        if is_icmpv6 { "ipv6-icmp".into() } else { self.protocol.to_string().to_lowercase() }
    }

    fn matches(&self, iptables: bool) -> String {
        let Self { source, destination, .. } = self;
        let transport = self.transport();
        let port_field = if self.is_reply { "sport" } else { "dport" };

        let mut parts = Vec::new();
        if iptables {
            parts.push(format!("-s {source} -d {destination} -p {transport}"));
            if let Some(port) = self.port {
                parts.push(format!("--{port_field} {port}"));
            }
            if self.established {
                parts.push("-m conntrack --ctstate ESTABLISHED".to_owned());
            }
        } else {
            let network = if source.is_ipv4() { "ip" } else { "ip6" };
            parts.push(format!("{network} saddr {source} {network} daddr {destination}"));
            match self.port {
                Some(port) => parts.push(format!("{transport} {port_field} {port}")),
                None => parts.push(format!("meta l4proto {transport}")),
            }
            if self.established {
                parts.push("ct state established".to_owned());
            }
        }
        parts.join(" ")
    }

    fn ufw(&self, hook: &str) -> Option<String> {
        let port = self.port?;
        let verb = match hook {
            "forward" => "route prepend allow",
            "output" => "prepend allow out",
            _ => "prepend allow",
        };
        let Self { source, destination, .. } = self;
        Some(format!("ufw {verb} proto {} from {source} to {destination} port {port}", self.transport()))
    }

    /// Adds a policy, which applies in every zone and, unlike a zone's rules, also to forwarded packets.
    fn firewalld(&self, hook: &str) -> Option<Vec<String>> {
        let egress = match hook {
            "input" => "HOST",
            "forward" => "ANY",
            _ => return None,
        };

        let Self { source, destination, .. } = self;
        let transport = self.transport();
        let family = if source.is_ipv4() { "ipv4" } else { "ipv6" };
        let service = match self.port {
            Some(port) => format!("port port={port} protocol={transport}"),
            None => format!("protocol value={transport}"),
        };
        let rule = format!("rule family={family} source address={source} destination address={destination} {service}");

        let mut hasher = DefaultHasher::new();
        rule.hash(&mut hasher);
        let policy = format!("allow-{:08x}", hasher.finish() >> 32);
        Some(vec![
            format!("firewall-cmd --permanent --new-policy={policy}"),
            format!("firewall-cmd --permanent --policy={policy} --add-ingress-zone=ANY"),
            format!("firewall-cmd --permanent --policy={policy} --add-egress-zone={egress}"),
            format!("firewall-cmd --permanent --policy={policy} --add-rich-rule='{rule} accept'"),
            "firewall-cmd --reload".into(),
        ])
    }
}

/// Returns whether `name` is safe to use without quotes in an nftables script and in a shell command.
pub fn is_plain(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_script_or_shell_syntax_yield_no_command() {
        let commands = |name: &str| {
            let chain = Chain { family: "ip".into(), table: "filter".into(), name: name.into(), iptables: true };
            let table = Chain { table: name.into(), name: "c".into(), iptables: false, ..chain.clone() };
            let remedies = [
                Remedy::AcceptNeighbors(chain, Family::Ipv6),
                Remedy::DeleteRule(table, 1),
                Remedy::DeleteQdisc(name.into()),
            ];
            remedies.iter().filter_map(Remedy::command).count()
        };
        assert_eq!(["DOCKER-ISOLATION-STAGE-1", "eth0.100"].map(commands), [3; 2]);
        assert_eq!(["", "-f", "a b", "a;include", "$(id)", "`id`", "a\"", "a\n"].map(commands), [0; 8]);
    }
}
