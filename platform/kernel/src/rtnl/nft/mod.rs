//! Loads, reads and deletes nftables tables in the calling thread's namespace. Only loading runs `nft`.
//!
//! The kernel does not keep the text of rules. After loading a table, this module therefore hashes the text together
//! with the kernel's version of it, and stores the result in the table's `fingerprint` set. Any later process can then
//! tell whether the table was loaded from the same text, and whether a chain or a rule has changed since.

mod message;
pub(super) mod rewriting;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

pub(super) use message::{BATCH_SEQUENCE, TableRef, commit};
use message::{DELETE_TABLE, DORMANT, GET_CHAIN, GET_RULE, GET_TABLE, NFTA_TABLE_FLAGS};
use netlink_sys::Socket;
use plan::nft::{Entry, Family, Observed, SetChange, Table, Text};

use super::nfnetlink::{self, Message};
use super::socket::NetlinkError;
use crate::sys::netlink;
use crate::{Error, program};

const FINGERPRINT: &str = "fingerprint";

/// The name, hook, policy and type of a chain (`nft_chain_attributes`).
const CHAIN_DEFINITION: [u16; 4] = [3, 4, 5, 7];
const NFTA_RULE_CHAIN: u16 = 2;
const NFTA_RULE_EXPRESSIONS: u16 = 4;
const NFTA_EXPR_NAME: u16 = 1;
const NFTA_EXPR_DATA: u16 = 2;
const NFTA_LOOKUP_SET: u16 = 1;

/// Returns the state of `table`, or `None` if it does not exist.
pub(super) fn read(table: &Table) -> Result<Option<Observed>, NetlinkError> {
    let parts = existing(table.name.as_str())?;
    if parts.is_empty() {
        return Ok(None);
    }

    let socket = nfnetlink::open()?;
    let stored = fingerprint_table(table).entries(&socket, FINGERPRINT)?;
    let (expected, _) = fingerprint(&socket, table, &parts)?;
    let has_fingerprint = stored == Some([expected].into());

    let mut observed = Observed { has_rules: has_fingerprint, sets: BTreeMap::new() };
    for (name, set) in table.sets.iter().filter(|(_, set)| !set.is_dynamic) {
        match TableRef(set.family, table.name.as_str()).entries(&socket, name)? {
            // Trunkline adds no catch-all elements, and only a reload removes them.
            Some(entries) if entries.iter().all(|entry| !entry.key.is_empty()) => {
                observed.sets.insert(name.clone(), entries);
            }
            _ => observed.has_rules = false,
        }
    }
    observed.has_rules &= follows_switch(&socket, table, &observed)?;
    Ok(Some(observed))
}

/// Returns whether the family with the [`Table::switch`] is dormant exactly if the kernel's set is empty.
fn follows_switch(socket: &Socket, table: &Table, observed: &Observed) -> Result<bool, NetlinkError> {
    let Some((switch, (family, _))) = table.switch.zip(table.dormancy()) else { return Ok(true) };
    let mut is_dormant = false;
    TableRef(family, table.name.as_str()).dump(socket, GET_TABLE, |object| {
        is_dormant = netlink::find(object, NFTA_TABLE_FLAGS) == Some(&DORMANT);
    })?;
    Ok(observed.sets.get(switch).is_some_and(|entries| entries.is_empty() == is_dormant))
}

/// Builds the request that makes a table follow its [`Table::switch`].
fn flip_switch(table: &Table) -> Option<Message> {
    let (family, is_dormant) = table.dormancy()?;
    Some(TableRef(family, table.name.as_str()).set_dormant(is_dormant))
}

/// Creates or replaces `table` with its elements in one transaction.
pub(super) fn load(table: &Table) -> Result<(), Error> {
    let name = &table.name;
    let op = &format!("load nftables table {}", table.name);
    let failed = |error: NetlinkError| error.with_op(op);

    // A needless deletion would wait for an RCU grace period. Adding the table first keeps it from failing.
    let mut deletions = String::new();
    for TableRef(family, _) in existing(name.as_str()).map_err(failed)? {
        deletions += &format!("add table {family} {name}\ndelete table {family} {name}\n");
    }
    let family = fingerprint_table(table).0;
    let fingerprint = format!("add set {family} {name} {FINGERPRINT} {{ typeof meta mark . meta mark; }}");
    let elements = table.element_commands();
    let run =
        |rules: &Text| program::run("nft", &["-f", "-"], &format!("{deletions}{rules}\n{fingerprint}\n{elements}"), op);

    let Err(error) = run(&table.rules) else { return record_fingerprint(table, &table.rules).map_err(failed) };
    let Some(fallback) = &table.fallback else { return Err(error) };

    run(fallback)?;
    record_fingerprint(table, fallback).map_err(failed)
}

fn record_fingerprint(table: &Table, loaded: &Text) -> Result<(), NetlinkError> {
    let socket = nfnetlink::open()?;
    let parts = existing(table.name.as_str())?;
    let (entry, rule_count) = fingerprint(&socket, table, &parts)?;
    drop(socket);

    if rule_count != loaded.rule_count() {
        // Another program has already changed the table.
        return Err(NetlinkError::of(libc::EAGAIN));
    }

    let mut messages = fingerprint_table(table).change(&SetChange::Add(FINGERPRINT.into(), vec![entry]));
    messages.extend(flip_switch(table));
    commit(messages)
}

/// Deletes `table` if it exists.
pub(super) fn delete(table: &Table) -> Result<(), NetlinkError> {
    let parts = existing(table.name.as_str())?;
    commit(parts.iter().map(|part| part.message(DELETE_TABLE, 0)).collect())
}

/// Applies `changes` to the sets of `table` in one transaction, which also follows its [`Table::switch`].
pub(super) fn update(table: &Table, changes: &[SetChange]) -> Result<(), NetlinkError> {
    let mut messages = Vec::new();
    let mut is_switched = false;
    for change in changes {
        let (SetChange::Flush(set) | SetChange::Delete(set, _) | SetChange::Add(set, _)) = change;
        is_switched |= table.switch == Some(set);
        let set = table.sets.get(set).ok_or(NetlinkError::of(libc::ENOENT))?;
        messages.extend(TableRef(set.family, table.name.as_str()).change(change));
    }
    if is_switched {
        messages.extend(flip_switch(table));
    }
    commit(messages)
}

/// Returns the tables of all families that have `name`.
fn existing(name: &str) -> Result<Vec<TableRef<'_>>, NetlinkError> {
    match dump_tables(name) {
        // The kernel has no nfnetlink or no nftables.
        Err(error) if [libc::EPROTONOSUPPORT, libc::EINVAL].contains(&error.errno) => Ok(Vec::new()),
        listed => listed,
    }
}

fn dump_tables(name: &str) -> Result<Vec<TableRef<'_>>, NetlinkError> {
    let socket = nfnetlink::open()?;
    let mut found = Vec::new();
    for family in Family::ALL {
        let part = TableRef(family, name);
        part.dump(&socket, GET_TABLE, |_| found.push(part))?;
    }
    Ok(found)
}

/// Returns the table that has the fingerprint of all families.
fn fingerprint_table(table: &Table) -> TableRef<'_> {
    let rules = table.rules.to_string();
    let family = Family::ALL.into_iter().find(|family| rules.contains(&format!("table {family} {} {{", table.name)));
    TableRef(family.unwrap_or(Family::Inet), table.name.as_str())
}

/// Hashes the text of `table` and the kernel's `parts` without their counters. Also returns the number of rules.
fn fingerprint(socket: &Socket, table: &Table, parts: &[TableRef<'_>]) -> Result<(Entry, usize), NetlinkError> {
    let mut hasher = DefaultHasher::new();
    let mut rule_count = 0;
    table.rules.hash(&mut hasher);

    for part in parts {
        part.0.hash(&mut hasher);
        if table.dormancy().is_none_or(|(family, _)| family != part.0) {
            part.dump(socket, GET_TABLE, |object| netlink::find(object, NFTA_TABLE_FLAGS).hash(&mut hasher))?;
        }
        part.dump(socket, GET_CHAIN, |chain| {
            CHAIN_DEFINITION.map(|kind| netlink::find(chain, kind)).hash(&mut hasher);
        })?;

        let mut anonymous = Vec::new();
        part.dump(socket, GET_RULE, |rule| {
            rule_count += 1;
            anonymous.extend(expressions(rule).filter_map(anonymous_set));
            netlink::find(rule, NFTA_RULE_CHAIN).hash(&mut hasher);
            for expression in expressions(rule) {
                let definition =
                    if expression_data(expression, b"counter\0").is_some() { None } else { Some(expression) };
                definition.hash(&mut hasher);
            }
        })?;
        for set in anonymous {
            part.entries(socket, &set)?.hash(&mut hasher);
        }
    }

    Ok((Entry::new(hasher.finish().to_ne_bytes().into()), rule_count))
}

fn expressions(rule: &[u8]) -> impl Iterator<Item = &[u8]> {
    netlink::each(netlink::find(rule, NFTA_RULE_EXPRESSIONS).unwrap_or_default()).map(|(_, expression)| expression)
}

/// Returns the attributes of `expression` if it has the NUL-terminated `name`.
fn expression_data<'a>(expression: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let found = netlink::find(expression, NFTA_EXPR_NAME)?;
    if found != name {
        return None;
    }
    netlink::find(expression, NFTA_EXPR_DATA)
}

/// Returns the name under which the kernel keeps a rule's literal set, such as `{ 22, 80 }`, if `expression` uses one.
fn anonymous_set(expression: &[u8]) -> Option<String> {
    let lookup = expression_data(expression, b"lookup\0")?;
    netlink::find(lookup, NFTA_LOOKUP_SET).map(netlink::text).filter(|name| name.starts_with("__"))
}
