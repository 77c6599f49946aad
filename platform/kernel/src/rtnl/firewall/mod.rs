//! Installs and verifies the nftables tables that enforce network policies. See [`plan::firewall`] for their contents.

mod docker;
mod egress;
mod overlay;
mod rules;
mod sandbox;
mod sets;
mod tracking;

use super::{
    Rtnl, conntrack,
    nft::{self, Change, Family, MessageType, Table},
    nft_set::{Entry, Set, SetKind},
    socket::NetlinkError,
};
use crate::{Error, Firewall, Netns};
use plan::firewall::{Drops, Element, Site};
use std::{collections::BTreeSet, net::IpAddr};

/// The name of the tables that decide about packets.
const TABLE: &str = "trunkline-policy";

/// The changes of one transaction.
type Batch = Vec<(Family, Change)>;

/// Builds a site's tables, without their elements.
fn tables(site: &Site) -> Vec<Table> {
    match site {
        Site::Overlay => vec![overlay::table()],
        Site::Egress => vec![egress::table()],
        Site::Sandbox { tag, seal } => sandbox::tables(*tag, seal.as_ref()),
        Site::DockerEgress => vec![docker::policy_table()],
        Site::DockerPorts => docker::port_tables(),
    }
}

pub(super) fn install(rtnl: &Rtnl, firewall: &Firewall, elements: &BTreeSet<Element>) -> Result<(), Error> {
    let tables = tables(&firewall.site);
    in_namespace(rtnl, &firewall.netns, || {
        let failed = |error: NetlinkError| error.with_op("install network policy rules");
        if !elements.is_empty() && has_rules(&firewall.site, &tables).map_err(failed)? {
            return commit(&repairs(&tables, elements).map_err(failed)?).map_err(failed);
        }
        let mut batch = deletions(&tables).map_err(failed)?;
        if !elements.is_empty() {
            let needed = tables.iter().filter(|table| !table.chains.is_empty());
            batch.extend(needed.flat_map(|table| in_family(table, table.creation())));
            batch.extend(element_changes(&tables, &sets::Entries::new(), &sets::entries(elements)));
        }
        match firewall.site {
            Site::Overlay if elements.is_empty() => tracking::commit_and_stop(batch),
            Site::Overlay => tracking::commit_and_start(batch, elements),
            _ => commit(&batch).map_err(failed),
        }
    })
}

pub(super) fn update(rtnl: &Rtnl, firewall: &Firewall, remove: &[Element], add: &[Element]) -> Result<(), Error> {
    let batch = element_changes(&tables(&firewall.site), &sets::entries(remove), &sets::entries(add));
    in_namespace(rtnl, &firewall.netns, || commit(&batch).map_err(|error| error.with_op("update network policy rules")))
}

pub(super) fn is_installed(rtnl: &Rtnl, firewall: &Firewall, elements: &BTreeSet<Element>) -> Result<bool, Error> {
    let tables = tables(&firewall.site);
    in_namespace(rtnl, &firewall.netns, || {
        let matches = || match elements.is_empty() {
            true => Ok(deletions(&tables)?.is_empty()),
            false => Ok(has_rules(&firewall.site, &tables)? && repairs(&tables, elements)?.is_empty()),
        };
        matches().map_err(|error: NetlinkError| error.with_op("list network policy rules"))
    })
}

pub(super) fn drops(rtnl: &Rtnl, firewall: &Firewall) -> Result<Drops, Error> {
    let tables = tables(&firewall.site);
    in_namespace(rtnl, &firewall.netns, || {
        let count = |chain: &str| {
            let packets: Result<u64, _> = tables.iter().map(|table| table.counted_packets(chain)).sum();
            packets.map_err(|error| error.with_op("read network policy counters"))
        };
        Ok(Drops { ingress: count(rules::DROP_INGRESS)?, egress: count(rules::DROP_EGRESS)? })
    })
}

pub(super) fn delete_flows(rtnl: &Rtnl, netns: &Netns, addresses: &BTreeSet<IpAddr>) -> Result<(), Error> {
    in_namespace(rtnl, netns, || {
        let ends = |flow: &crate::nat::flows::Flow| [flow.original.source.ip(), flow.reply.source.ip()];
        let deleted = conntrack::delete(|flow| ends(flow).iter().any(|address| addresses.contains(address)));
        deleted.map_err(|error| error.with_op("delete connection tracking entries"))
    })
}

fn has_rules(site: &Site, tables: &[Table]) -> Result<bool, NetlinkError> {
    for table in tables {
        if !table.is_installed()? {
            return Ok(false);
        }
    }
    Ok(*site != Site::Overlay || tracking::is_running()?)
}

/// Returns the changes that delete those of `tables` that exist.
fn deletions(tables: &[Table]) -> Result<Batch, NetlinkError> {
    let mut batch = Vec::new();
    for table in tables {
        batch.extend(in_family(table, table.deletion()?));
    }
    Ok(batch)
}

/// Returns the changes that leave exactly `elements` in the sets of installed tables.
fn repairs(tables: &[Table], elements: &BTreeSet<Element>) -> Result<Batch, NetlinkError> {
    let (all, none) = (sets::entries(elements), BTreeSet::new());
    let mut batch = Vec::new();
    for (table, set) in tables.iter().flat_map(|table| table.sets.iter().map(move |set| (table, set))) {
        let (observed, desired) = (table.installed_entries(set.name)?, all.get(set.name).unwrap_or(&none));
        if observed == *desired {
            continue;
        }
        batch.extend(match set.kind {
            SetKind::RangeMap(_) => set_changes(table, set, &observed, desired),
            _ => set_changes(table, set, &(&observed - desired), &(desired - &observed)),
        });
    }
    Ok(batch)
}

fn element_changes(tables: &[Table], remove: &sets::Entries, add: &sets::Entries) -> Batch {
    let none = BTreeSet::new();
    let sets = tables.iter().flat_map(|table| table.sets.iter().map(move |set| (table, set)));
    let changes = |(table, set): (&Table, &Set)| {
        set_changes(table, set, remove.get(set.name).unwrap_or(&none), add.get(set.name).unwrap_or(&none))
    };
    sets.flat_map(changes).collect()
}

/// Returns the changes for one set. The ranges of a map are always replaced together.
fn set_changes(table: &Table, set: &Set, remove: &BTreeSet<Entry>, add: &BTreeSet<Entry>) -> Batch {
    let changes = |message_type, entries: &BTreeSet<Entry>| {
        // The end of a range has no value, so it precedes the start of an adjacent range, as the kernel expects.
        nft::set_entries(message_type, &table.name, set.name, &Vec::from_iter(entries.iter().cloned()))
    };
    let removals = match set.kind {
        SetKind::RangeMap(_) if !remove.is_empty() => vec![table.flush(set.name)],
        _ => changes(MessageType::DeleteElement, remove),
    };
    in_family(table, removals.into_iter().chain(changes(MessageType::NewElement, add)))
}

fn in_family(table: &Table, changes: impl IntoIterator<Item = Change>) -> Batch {
    changes.into_iter().map(|change| (table.family, change)).collect()
}

fn commit(batch: &[(Family, Change)]) -> Result<(), NetlinkError> {
    nft::commit_all(batch.iter().map(|(family, change)| (*family, change)))
}

fn in_namespace<T>(rtnl: &Rtnl, netns: &Netns, work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let namespace = netns.namespace().map(|path| rtnl.context.sandbox(path)).transpose()?;
    let _guard = namespace.as_ref().unwrap_or(&*rtnl.context.host).enter()?;
    work()
}
