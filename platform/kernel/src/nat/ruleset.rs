//! Loads and verifies the nftables table of an egress bridge.

use super::{
    chains::{Chain, HOST_CLIENTS, PAIRS4, PAIRS6, Policy},
    links::HostLinks,
    nft::{self, Command, DROP, Expression, Statement, concat, value},
    program,
};
use crate::Error;
use model::{LinkName, MacAddr};
use nftables::{
    schema::{self, NfListObject as Object, SetType, SetTypeValue},
    stmt::{Reject, RejectType},
    types::{NfChainPolicy, NfFamily, RejectCode},
};
use plan::Neighbor;
use serde_json::Value;
use std::{
    borrow::Cow,
    collections::BTreeSet,
    fmt::Write,
    hash::{DefaultHasher, Hash, Hasher},
};

/// Lets the sender fail immediately instead of timing out. Requires the `nft_reject_inet` kernel module.
pub(super) const REJECT: Statement =
    Statement::Reject(Some(Reject { _type: Some(RejectType::ICMPX), expr: Some(RejectCode::AdminProhibited) }));

/// Returns the table name for `bridge`. Bridge names that are not valid nft identifiers are hex-encoded.
pub(crate) fn table(bridge: &LinkName) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    let name = bridge.as_str();
    if name.bytes().all(plain) {
        return format!("trunkline-{name}");
    }
    name.bytes().fold("trunkline-0x".to_owned(), |mut text, byte| {
        // Writing to a String cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn table_object(bridge: &LinkName, family: NfFamily) -> Object<'static> {
    Object::Table(schema::Table { family, name: table(bridge).into(), handle: None })
}

/// Returns the commands that delete the table, and the bridge-family table that earlier versions created. Each table is
/// added first, because deleting a missing table fails the transaction.
pub(super) fn delete_tables(bridge: &LinkName) -> Vec<Command> {
    let tables = [NfFamily::INet, NfFamily::Bridge].map(|family| table_object(bridge, family));
    tables.into_iter().flat_map(|table| [Command::Add(table.clone()), Command::Delete(table)]).collect()
}

/// The inputs from which the table is generated.
pub(super) struct Ruleset<'a> {
    pub(super) policy: Policy<'a>,
    pub(super) host: &'a HostLinks,
}

/// Parses an element of either set of sources in the output of `nft -j`.
fn read_source(element: &Value) -> Option<Neighbor> {
    let parts = || element.get("concat").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
    let address = parts().find_map(|part| part.parse().ok())?;
    Some(Neighbor { address, mac: parts().find_map(|part| part.parse().ok())? })
}

/// Sorts every `flags` array. The `nftables` crate stores flags in a `HashSet`, so their serialized order is random.
fn sort_flags(json: &mut Value) {
    if let Some(Value::Array(flags)) = json.get_mut("flags") {
        flags.sort_by_key(Value::to_string);
    }
    match json {
        Value::Array(items) => items.iter_mut().for_each(sort_flags),
        Value::Object(fields) => fields.values_mut().for_each(sort_flags),
        _ => {}
    }
}

/// Returns a hash of the rules, which is stored as each rule's comment to detect stale and foreign rules. The elements
/// of named sets are not hashed, because they change independently.
pub(super) fn fingerprint(chains: &[Chain]) -> String {
    let mut chains = serde_json::to_value(chains).unwrap_or_default();
    sort_flags(&mut chains);
    let mut hasher = DefaultHasher::new();
    chains.to_string().hash(&mut hasher);
    format!("rules {:016x}", hasher.finish())
}

/// Returns the output of `nft -j list table` for an inet table, or null if it does not exist.
pub(super) fn list(table: &str, op: &str) -> Result<Value, Error> {
    match program::run("nft", &["-j", "list", "table", "inet", table], "", op) {
        Err(Error::Program { .. }) if program::exists("nft") => Ok(Value::Null),
        listed => Ok(serde_json::from_str(&listed?).unwrap_or_default()),
    }
}

/// Returns the objects of one kind, such as `rule`, in the result of [`list`].
fn objects<'a>(listed: &'a Value, kind: &'static str) -> impl Iterator<Item = &'a Value> {
    listed.get("nftables").and_then(Value::as_array).into_iter().flatten().filter_map(move |item| item.get(kind))
}

/// Returns the elements of a named set in the result of [`list`].
pub(super) fn set_elements<'a>(listed: &'a Value, name: &'static str) -> impl Iterator<Item = &'a Value> {
    objects(listed, "set")
        .filter(move |set| set["name"] == name)
        .filter_map(|set| set.get("elem")?.as_array())
        .flatten()
}

/// Returns whether the result of [`list`] has exactly the rules of `chains`.
pub(super) fn has_rules(listed: &Value, chains: &[Chain]) -> bool {
    let comments: Vec<_> = objects(listed, "rule").map(|rule| rule["comment"].as_str()).collect();
    comments == vec![Some(fingerprint(chains).as_str()); chains.iter().map(|chain| chain.rules.len()).sum()]
}

/// Builds a named set in an inet table.
pub(super) fn named_set(
    table: &str,
    name: &'static str,
    set_type: SetTypeValue<'static>,
    elements: Vec<Expression>,
) -> Object<'static> {
    let (family, table) = (NfFamily::INet, table.to_owned().into());
    let elem = Some(elements.into()).filter(|elem: &Cow<'_, [_]>| !elem.is_empty());
    Object::Set(Box::new(schema::Set { family, table, name: name.into(), set_type, elem, ..Default::default() }))
}

/// Builds the chains and rules of an inet table. Each rule has `fingerprint` as its comment.
pub(super) fn chain_objects(table: &str, chains: Vec<Chain>, fingerprint: &str) -> Vec<Object<'static>> {
    let (family, mut objects) = (NfFamily::INet, Vec::new());
    for Chain { name, base, rules } in chains {
        objects.push(Object::Chain(schema::Chain {
            family,
            table: table.to_owned().into(),
            name: name.into(),
            _type: base.map(|(kind, ..)| kind),
            hook: base.map(|(_, hook, _)| hook),
            prio: base.map(|(.., priority)| priority),
            policy: base.map(|_| NfChainPolicy::Accept),
            ..Default::default()
        }));
        let (table, comment) = (table.to_owned().into(), Some(fingerprint.to_owned().into()));
        let blank = schema::Rule { family, table, chain: name.into(), comment, ..Default::default() };
        let rules = rules.into_iter().map(|rule| schema::Rule { expr: rule.into(), ..blank.clone() });
        objects.extend(rules.map(Object::Rule));
    }
    objects
}

impl Ruleset<'_> {
    fn fingerprint(&self) -> String {
        fingerprint(&self.policy.chains(&REJECT))
    }

    /// Describes what the output of `nft -j list table` lacks, or returns `None` if the table is up to date.
    pub(super) fn missing(&self, listed: &Value) -> Option<String> {
        let (table, rules) = (table(self.policy.bridge), self.policy.rules);
        let elements = |name| set_elements(listed, name);
        let sources: BTreeSet<_> = elements(PAIRS4).chain(elements(PAIRS6)).filter_map(read_source).collect();
        let clients: BTreeSet<MacAddr> = elements(HOST_CLIENTS).filter_map(|mac| mac.as_str()?.parse().ok()).collect();
        let has_elements = sources == rules.sources && clients == rules.host_clients;
        if !has_rules(listed, &self.policy.chains(&REJECT)) || !has_elements {
            return Some(format!("nftables table inet {table}"));
        }
        self.host.sets(self.policy.bridge.as_str()).into_iter().find_map(|(set, links)| {
            let mut required = links.into_iter().filter(|link| self.host.is_configured(link));
            let link = required.find(|link| !elements(set).any(|element| *element == link.name))?;
            Some(format!("entry for interface {} in nftables table inet {table}", link.name))
        })
    }

    /// Creates or replaces the table. Falls back to dropping denied packets if the kernel cannot reject them.
    pub(super) fn load(&self, op: &str) -> Result<(), Error> {
        nft::apply(self.commands(&REJECT), op).or_else(|_| nft::apply(self.commands(&DROP), op))?;
        // Add the interfaces whose names cannot be expressed in JSON.
        for (set, links) in self.host.sets(self.policy.bridge.as_str()) {
            for link in links.iter().filter(|link| nft::is_reserved(&link.name)) {
                let (table, name) = (table(self.policy.bridge), nft::escape(&link.name));
                program::run("nft", &["-f", "-"], &format!("add element inet {table} {set} {{ \"{name}\" }}\n"), op)?;
            }
        }
        Ok(())
    }

    /// Builds the named sets of interfaces and source addresses.
    fn sets(&self) -> Vec<Object<'static>> {
        let named = |name, set_type, elements| named_set(&table(self.policy.bridge), name, set_type, elements);
        let links = self.host.sets(self.policy.bridge.as_str()).map(|(name, links)| {
            let names = links.iter().filter(|link| !nft::is_reserved(&link.name)).map(|link| nft::escape(&link.name));
            named(name, SetTypeValue::Single(SetType::Ifname), names.map(value).collect())
        });
        let pair = |first, second| SetTypeValue::Concatenated(vec![first, second].into());
        let sources = |v4: bool| self.policy.rules.sources.iter().filter(move |source| source.address.is_ipv4() == v4);
        let v4 = sources(true).map(|source| concat(value(source.mac), value(source.address))).collect();
        let v6 = sources(false).map(|source| concat(value(source.address), value(source.mac))).collect();
        let mut sets = Vec::from(links);
        sets.push(named(PAIRS4, pair(SetType::EtherAddr, SetType::Ipv4Addr), v4));
        sets.push(named(PAIRS6, pair(SetType::Ipv6Addr, SetType::EtherAddr), v6));
        let clients = self.policy.rules.host_clients.iter().map(value).collect();
        sets.push(named(HOST_CLIENTS, SetTypeValue::Single(SetType::EtherAddr), clients));
        sets
    }

    fn commands(&self, deny: &Statement) -> Vec<Command> {
        let chains = chain_objects(&table(self.policy.bridge), self.policy.chains(deny), &self.fingerprint());
        let objects = [vec![table_object(self.policy.bridge, NfFamily::INet)], self.sets(), chains].concat();
        delete_tables(self.policy.bridge).into_iter().chain(objects.into_iter().map(Command::Add)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nat::nft::{eq, field, iifname, meta, ne, nfproto, one_of, port, prefix, set};
    use nftables::expr::MetaKey;
    use plan::{SysctlFamily, egress::EgressRules};

    fn json(ruleset: &Ruleset<'_>) -> String {
        serde_json::to_string(&ruleset.commands(&REJECT)).unwrap()
    }

    #[test]
    fn special_characters_in_link_names_are_escaped() {
        assert_eq!(table(&"tl-gw.1".parse().unwrap()), "trunkline-tl-gw.1");
        assert_eq!(table(&"a*".parse().unwrap()), "trunkline-0x612a");
        assert_eq!(nft::escape("a*"), "a\\*");
    }

    #[test]
    fn rules_and_fingerprint_reflect_inputs() {
        let rules = EgressRules {
            prefixes: ["172.31.0.1/20", "10.0.0.0/24", "fd00::/64"].map(|text| text.parse().unwrap()).to_vec(),
            closed_ports: [4789, 7946].into(),
            closed_servers: ["192.0.2.5:2379", "[fd00::5]:2379"].map(|text| text.parse().unwrap()).into(),
            ..EgressRules::default()
        };
        let gw = "gw".parse().unwrap();
        let host = HostLinks::default();
        let of = |rules, guarded| Ruleset { policy: Policy { bridge: &gw, rules, guarded }, host: &host };
        let all = of(&rules, vec![SysctlFamily::Ipv4]);
        let actual: Vec<_> = all.policy.chains(&REJECT).into_iter().flat_map(|chain| chain.rules).collect();
        let masquerade = |family, subnets| {
            vec![eq(field(family, "saddr"), subnets), ne(meta(MetaKey::Oifname), value("gw")), nft::MASQUERADE]
        };
        let reject = |key, values| vec![one_of(meta(MetaKey::L4proto), &["tcp", "udp"]), eq(key, values), REJECT];
        let server = |family, address: &str| {
            reject(concat(field(family, "daddr"), field("th", "dport")), set([concat(value(address), port(2379))]))
        };
        for rule in [
            masquerade("ip", set([prefix("172.31.0.0", 20), prefix("10.0.0.0", 24)])),
            masquerade("ip6", set([prefix("fd00::", 64)])),
            reject(field("th", "dport"), set([4789, 7946].map(port))),
            server("ip", "192.0.2.5"),
            server("ip6", "fd00::5"),
            vec![nfproto("ipv4"), iifname("@uplinks"), DROP],
        ] {
            assert!(actual.contains(&rule), "missing {rule:?}");
        }
        assert!(!json(&all).contains(r#"{"dnat":"#) && !actual.concat().contains(&nfproto("ipv6")));
        let source = Neighbor { address: [172, 31, 0, 2].into(), mac: model::MacAddr([2, 0x42, 172, 31, 0, 2]) };
        let with_source = EgressRules { sources: [source].into(), ..rules.clone() };
        // Repeat to detect a dependence on hash set order.
        for _ in 0..16 {
            assert_eq!(all.fingerprint(), of(&with_source, vec![SysctlFamily::Ipv4]).fingerprint());
        }
        assert_ne!(all.fingerprint(), of(&rules, Vec::new()).fingerprint());
        assert_ne!(all.fingerprint(), of(&EgressRules::default(), vec![SysctlFamily::Ipv4]).fingerprint());
    }
}
