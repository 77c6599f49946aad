//! The firewall rules for the host's interfaces on overlays, in the table `inet trunkline-host-access`.
//!
//! Containers may connect to the host's overlay address, except to its closed ports. The host forwards only the
//! connections that its own DNAT rules select, such as those of CNI's `portmap` or kube-proxy. It masquerades whatever
//! it sends into an overlay, because the overlay accepts no other source address and containers have no route back.

use super::{
    chains::{Chain, tcp_or_udp},
    foreign, iptables,
    nft::{
        self, ACCEPT, Command, DROP, Expression, MASQUERADE, RETURN, Rule, Statement, ct_dnat, ct_established, eq,
        families, fib, field, iifname, jump, meta, ne, nonempty_set, oifname, port, prefix, set, subnet, value,
    },
    program,
    ruleset::{REJECT, chain_objects, fingerprint, has_rules, list, named_set, set_elements},
};
use crate::{EgressStatus, Error};
use ipnet::IpNet;
use model::LinkName;
use nftables::{
    expr::{FibFlag, FibResult, MetaKey},
    schema::{self, NfListObject, SetType, SetTypeValue},
    types::{NfChainType, NfFamily, NfHook},
};
use plan::overlay_access::{AccessLink, AccessRules};

const TABLE: &str = "trunkline-host-access";

/// The set of the host's interfaces on overlays. It also records which ones have accept rules in other firewalls.
const LINKS: &str = "links";

/// The bridge through which Docker's containers on overlays reach the host's other addresses.
const DOCKER_EGRESS: &str = "docker_gwbridge";

/// Replaces the table in the calling thread's namespace, or deletes it if `rules` has no interfaces.
pub(crate) fn install(rules: &AccessRules) -> Result<(), Error> {
    let op = "configure the firewall rules for host access";
    // Without `nft`, the table was never created.
    if rules.links.is_empty() && !program::exists("nft") {
        return Ok(());
    }
    let listed = list(TABLE, op)?;
    let installed = set_elements(&listed, LINKS).filter_map(|link| link.as_str()?.parse::<LinkName>().ok());
    for link in installed.filter(|link| !rules.links.contains_key(link)) {
        foreign::remove(&link, op)?;
        iptables::remove(&link, op)?;
    }
    // Drop denied packets if the kernel cannot reject them.
    nft::apply(commands(rules, &REJECT), op).or_else(|_| nft::apply(commands(rules, &DROP), op))?;
    for (name, link) in forwarded(rules) {
        iptables::install(name, &link.subnets, op)?;
        foreign::install(name, &link.subnets, op)?;
    }
    Ok(())
}

/// Reports how the host differs from the state that [`install`] configures for at least one interface.
pub(crate) fn examine(rules: &AccessRules) -> Result<EgressStatus, Error> {
    let op = "inspect the firewall rules for host access";
    let (listed, mut status) = (list(TABLE, op)?, EgressStatus::default());
    let has_link = |name: &LinkName| set_elements(&listed, LINKS).any(|link| *link == name.as_str());
    if !has_rules(&listed, &chains(rules, &REJECT)) || !rules.links.keys().all(has_link) {
        status.missing.push(format!("nftables table inet {TABLE}"));
    }
    for (name, link) in forwarded(rules) {
        status.missing.extend(iptables::missing(name, &link.subnets, op)?);
        let (missing, blocked) = foreign::examine(name, &link.subnets, op)?;
        status.missing.extend(missing);
        status.blocked.extend(blocked);
    }
    Ok(status)
}

/// Returns the interfaces for which the host forwards translated connections.
fn forwarded(rules: &AccessRules) -> impl Iterator<Item = (&LinkName, &AccessLink)> {
    rules.links.iter().filter(|(_, link)| !link.internal)
}

fn commands(rules: &AccessRules, deny: &Statement) -> Vec<Command> {
    let table = NfListObject::Table(schema::Table { family: NfFamily::INet, name: TABLE.into(), handle: None });
    // Add the table first, because deleting a missing table fails the transaction.
    let mut commands = vec![Command::Add(table.clone()), Command::Delete(table.clone())];
    if !rules.links.is_empty() {
        let names = rules.links.keys().map(value).collect();
        let links = named_set(TABLE, LINKS, SetTypeValue::Single(SetType::Ifname), names);
        let chains = chain_objects(TABLE, chains(rules, deny), &fingerprint(&chains(rules, &REJECT)));
        commands.extend([table, links].into_iter().chain(chains).map(Command::Add));
    }
    commands
}

/// Builds all chains, ordered so that each jump target precedes the rules that refer to it.
fn chains(rules: &AccessRules, deny: &Statement) -> Vec<Chain> {
    let regular = |name, rules| Chain { name, base: None, rules };
    let base = |name, kind, hook, priority, rules| Chain { name, base: Some((kind, hook, priority)), rules };
    let [from_overlay, to_overlay] =
        [MetaKey::Iifname, MetaKey::Oifname].map(|key| eq(meta(key), value(format!("@{LINKS}"))));
    let ports = nonempty_set(rules.closed_ports.iter().copied().map(port));
    let closed = ports.map(|ports| vec![tcp_or_udp(), eq(field("th", "dport"), ports), deny.clone()]);
    let mut prerouting = vec![vec![from_overlay.clone(), jump("from_overlay")]];
    if forwarded(rules).next().is_some() {
        let is_for_host = eq(fib(&[FibFlag::Daddr], FibResult::Type), value("local"));
        prerouting.push(vec![iifname(DOCKER_EGRESS), is_for_host, jump("closed")]);
    }
    let forward = vec![vec![from_overlay.clone(), jump("forwarded")], vec![to_overlay.clone(), jump("forwarded")]];
    vec![
        regular("closed", [vec![ct_established(), RETURN]].into_iter().chain(closed).collect()),
        regular("from_overlay", address_checks(rules).chain([vec![jump("closed")]]).collect()),
        regular("forwarded", forwarding(rules, deny)),
        regular("translate", masquerade(rules).collect()),
        // Run before DNAT (priority -100), because the store may be a container with a published port.
        base("prerouting", NfChainType::Filter, NfHook::Prerouting, -150, prerouting),
        base("input", NfChainType::Filter, NfHook::Input, 0, input(rules, from_overlay)),
        base("forward", NfChainType::Filter, NfHook::Forward, 0, forward),
        base("postrouting", NfChainType::NAT, NfHook::Postrouting, 100, vec![vec![to_overlay, jump("translate")]]),
    ]
}

/// Builds the set of the `prefixes` in one family, plus the addresses that the family uses only on a link.
fn with_link_scope(family: &str, prefixes: &[IpNet], is_source: bool) -> Expression {
    let link_scope = match (family, is_source) {
        ("ip", true) => vec![value("0.0.0.0")],
        ("ip", false) => vec![value("255.255.255.255"), prefix("224.0.0.0", 4)],
        (_, true) => vec![value("::"), prefix("fe80::", 10)],
        (_, false) => vec![prefix("ff00::", 8), prefix("fe80::", 10)],
    };
    let of_family = prefixes.iter().filter(|prefix| prefix.addr().is_ipv4() == (family == "ip"));
    set(of_family.map(subnet).chain(link_scope))
}

/// Builds the rules that accept only packets from an overlay's subnets to the host's address on it. The kernel would
/// otherwise accept packets for any of the host's addresses (RFC 1122 section 3.3.4.2), and route the rest.
fn address_checks(rules: &AccessRules) -> impl Iterator<Item = Rule> {
    let checks = |name: &LinkName, link: &AccessLink, family| {
        let broadcast = link.subnets.iter().filter(|subnet| subnet.addr().is_ipv4()).map(IpNet::broadcast);
        let destinations: Vec<IpNet> = link.addresses.iter().copied().chain(broadcast).map(IpNet::from).collect();
        let unless = |key, allowed| vec![iifname(name.as_str()), ne(field(family, key), allowed), DROP];
        [
            unless("saddr", with_link_scope(family, &link.subnets, true)),
            unless("daddr", with_link_scope(family, &destinations, false)),
        ]
    };
    rules.links.iter().flat_map(move |(name, link)| ["ip", "ip6"].map(|family| checks(name, link, family))).flatten()
}

/// Builds the rules that keep other networks from using overlay addresses, so that the host's services can trust them.
fn input(rules: &AccessRules, from_overlay: Statement) -> Vec<Rule> {
    let subnets: Vec<IpNet> = rules.links.values().flat_map(|link| link.subnets.clone()).collect();
    let subnets = IpNet::aggregate(&subnets);
    // DNAT may have changed the port since the prerouting hook.
    let mut all =
        vec![vec![from_overlay.clone(), jump("closed")], vec![from_overlay, ACCEPT], vec![iifname("lo"), ACCEPT]];
    for (family, subnets) in families(&subnets) {
        all.extend(["saddr", "daddr"].map(|key| vec![eq(field(family, key), subnets.clone()), DROP]));
    }
    all
}

fn forwarding(rules: &AccessRules, deny: &Statement) -> Vec<Rule> {
    let internal = rules.links.iter().filter(|(_, link)| link.internal).map(|(name, _)| name.as_str());
    let mut all: Vec<Rule> =
        internal.flat_map(|name| [iifname(name), oifname(name)]).map(|link| vec![link, deny.clone()]).collect();
    all.extend([vec![ct_established(), ACCEPT], vec![ct_dnat(), ACCEPT], vec![DROP]]);
    all
}

fn masquerade(rules: &AccessRules) -> impl Iterator<Item = Rule> {
    rules.links.iter().flat_map(|(name, link)| {
        let own: Vec<IpNet> = link.addresses.iter().copied().map(IpNet::from).collect();
        ["ip", "ip6"].map(|family| {
            let is_foreign = ne(field(family, "saddr"), with_link_scope(family, &own, true));
            vec![oifname(name.as_str()), is_foreign, MASQUERADE]
        })
    })
}
