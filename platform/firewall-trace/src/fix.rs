//! Builds the commands that let a blocked flow pass.
//!
//! The commands add a narrow exception instead of deleting the rule, which may protect other services.

use crate::{
    Direction, Flow, Owner, Protocol,
    events::{Headers, Hit, Place},
    flow::optional,
};

/// An exception for the flow of a dropped packet.
pub(crate) struct Exception<'a> {
    pub(crate) flow: &'a Flow,
    pub(crate) hit: &'a Hit,
    /// Whether the chain already accepts established connections before it drops.
    pub(crate) accepts_replies: bool,
}

/// The packets that one rule accepts.
enum Selector {
    /// ARP or neighbor discovery.
    Neighbor,
    /// The replies of any connection.
    Established,
    /// Packets with these addresses, and with the server's port.
    Packet(Headers),
}

impl Exception<'_> {
    /// Returns the shell command for the tool that manages the chain. `iptables` is set if that is an iptables command.
    pub(crate) fn command(&self, owner: Owner, iptables: Option<&str>) -> Option<String> {
        let Place { family, table, chain, .. } = &self.hit.place;
        let native = match owner {
            Owner::Trunkline => return None,
            Owner::Firewalld => return self.firewalld(),
            Owner::Ufw => self.ufw(),
            Owner::Docker | Owner::Other => None,
        };
        if native.is_some() {
            return native;
        }
        // Docker rewrites its own chains, and evaluates DOCKER-USER before them.
        let is_docker = owner == Owner::Docker && table == "filter";
        let rule = |selector: &Selector| match iptables {
            Some(program) => {
                let chain = if is_docker { "DOCKER-USER" } else { chain };
                iptables_accept(program, table, chain, &self.iptables_match(selector))
            }
            None => format!("nft insert rule {family} {table} {chain} {}accept", self.nft_match(selector)),
        };
        Some(self.selectors()?.iter().map(rule).collect::<Vec<_>>().join(" && "))
    }

    fn is_at(&self, hook: &str) -> bool {
        self.hit.hook.as_deref() == Some(hook)
    }

    fn selectors(&self) -> Option<Vec<Selector>> {
        if self.flow.protocol == Protocol::Neighbor {
            return Some(vec![Selector::Neighbor]);
        }
        let packet = Selector::Packet(self.hit.headers?);
        let is_tracked = matches!(self.hit.place.family, "ip" | "ip6" | "inet");
        Some(match self.hit.direction {
            Direction::Reply if is_tracked && (self.is_at("input") || self.is_at("forward")) => {
                vec![Selector::Established]
            }
            // Replies pass through the same chain.
            Direction::Request if is_tracked && self.is_at("forward") && !self.accepts_replies => {
                vec![Selector::Established, packet]
            }
            _ => vec![packet],
        })
    }

    /// Returns the name and value of the field that holds the server's port.
    fn server_port(&self, headers: &Headers) -> Option<(&'static str, u16)> {
        let (source, destination) = headers.ports.filter(|_| self.flow.protocol != Protocol::Icmp)?;
        Some(if self.hit.direction == Direction::Request { ("dport", destination) } else { ("sport", source) })
    }

    fn nft_match(&self, selector: &Selector) -> String {
        let (network, transport) = (self.flow.network(), self.flow.transport());
        match selector {
            Selector::Neighbor if self.flow.is_arp() => "arp ptype ip ".to_owned(),
            Selector::Neighbor => "icmpv6 type '{ nd-neighbor-solicit, nd-neighbor-advert }' ".to_owned(),
            Selector::Established => "ct state established,related ".to_owned(),
            Selector::Packet(headers) => {
                let service = match self.server_port(headers) {
                    Some((field, port)) => format!("{transport} {field} {port}"),
                    None => format!("meta l4proto {transport}"),
                };
                format!("{network} saddr {} {network} daddr {} {service} ", headers.source, headers.destination)
            }
        }
    }

    fn iptables_match(&self, selector: &Selector) -> String {
        let protocol = format!("-p {} ", self.flow.transport());
        match selector {
            Selector::Neighbor => protocol,
            Selector::Established => "-m conntrack --ctstate ESTABLISHED,RELATED ".to_owned(),
            Selector::Packet(headers) => {
                let port = self.server_port(headers).map(|(field, port)| format!("--{field} {port} "));
                format!("-s {} -d {} {protocol}{}", headers.source, headers.destination, port.unwrap_or_default())
            }
        }
    }

    fn firewalld(&self) -> Option<String> {
        let headers = self.hit.headers?;
        let change = match self.server_port(&headers) {
            Some(("dport", port)) if self.is_at("input") => format!("--add-port={port}/{}", self.flow.transport()),
            _ if self.is_at("forward") => format!("--zone=trusted --add-source={}", headers.source),
            _ => return None,
        };
        Some(format!("firewall-cmd {change} && firewall-cmd --permanent {change}"))
    }

    fn ufw(&self) -> Option<String> {
        let headers = self.hit.headers?;
        let (_, port) = self.server_port(&headers).filter(|(field, _)| *field == "dport")?;
        let verb = match self.hit.hook.as_deref()? {
            "forward" => "route prepend allow",
            "output" => "prepend allow out",
            _ => "prepend allow",
        };
        let (source, destination) = (headers.source, headers.destination);
        Some(format!("ufw {verb} proto {} from {source} to {destination} port {port}", self.flow.transport()))
    }
}

/// Returns the command that inserts an ACCEPT rule at the top of an iptables chain. `matches` ends with a space.
fn iptables_accept(program: &str, table: &str, chain: &str, matches: &str) -> String {
    format!("{program} {}-I {chain} {matches}-j ACCEPT", optional("-t", (table != "filter").then_some(table)))
}
