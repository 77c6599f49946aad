//! Keeps the egress bridge's firewall rules, entries and tracked flows in step with the endpoints.
//!
//! Most attaches and detaches change only the source addresses of one container, which takes constant time. Anything
//! else, such as a published port, replaces all rules.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use kernel::{Netns, flows};
use parking_lot::MutexGuard;
use plan::egress::{EgressRules, HostForwarding};
use plan::nft::egress;
use plan::{Neighbor, Op};

use crate::Error;
use crate::context::Context;
use crate::managers::egress::installed_rules::{FirewallState, User};
use crate::managers::egress::{published_ports, rules};
use crate::nftables::Owner;
use crate::port_filter::Segment;
use crate::registry::Registry;
use crate::registry::index::Key;
use crate::registry::mirror::{Difference, EndpointMirror};

/// Brings the kernel up to date. The caller must hold the bridge lock. `repair_bridge` repairs the bridge interface.
///
/// An endpoint's interface is created only after this has run, so it never meets the entries or flows of an earlier
/// endpoint that had the same address. Unless `force` is set, assumes that the kernel still has the installed state.
pub(super) fn update_rules(
    cx: &Context,
    firewall: &mut FirewallState,
    prefixes: Vec<IpNet>,
    force: bool,
    repair_bridge: impl FnOnce(&EndpointMirror<User>) -> Result<(), Error>,
) -> Result<(), Error> {
    let failed_before = std::mem::replace(&mut firewall.is_incomplete, true);
    let registry = cx.registry.lock();
    let mut changes = firewall.users.update(&registry.endpoints, User::of);
    // An endpoint that was only modified still has its interface, so leave its entries to the repair.
    let force = force || failed_before || changes.removed.keys().any(|id| changes.added.contains_key(id));
    changes.removed.retain(|id, _| !changes.added.contains_key(id));

    if !force && changes_only_sources(cx, &registry, firewall, &prefixes, &changes) {
        let is_updated = update_sources(cx, registry, firewall, &changes)?;
        if !is_updated {
            let force = true;
            return update_rules(cx, firewall, prefixes, force, repair_bridge);
        }
        firewall.is_incomplete = false;
        return Ok(());
    }

    let (rules, sources) = rules::desired_rules(cx, &registry, prefixes);
    let active = active_addresses(&registry, &changes);
    firewall.orphans = registry.orphans.links().len();
    drop(registry);

    firewall.active = active;
    remove_entries(cx, &changes)?;
    let released = failed_before || !changes.removed.is_empty();
    replace_rules(cx, firewall, rules, released, force, repair_bridge)?;

    firewall.active.extend(addresses_of(changes.added.values()));
    firewall.sources = sources;
    firewall.is_incomplete = false;
    Ok(())
}

/// Returns the egress addresses whose interfaces may already exist.
fn active_addresses(registry: &Registry, changes: &Difference<User>) -> BTreeSet<IpAddr> {
    let mut active: BTreeSet<IpAddr> = registry.orphans.egress_neighbors().map(|entry| entry.address).collect();
    for endpoint in registry.endpoints.with(Key::Egress) {
        let is_attaching = changes.added.contains_key(&endpoint.id) && registry.endpoints.is_changing(&endpoint.id);
        if !is_attaching {
            active.extend(endpoint.egress.iter().map(IpNet::addr));
        }
    }
    active
}

fn changes_only_sources(
    cx: &Context,
    registry: &Registry,
    firewall: &FirewallState,
    prefixes: &[IpNet],
    changes: &Difference<User>,
) -> bool {
    let Some(installed) = &firewall.rules else { return false };
    installed.prefixes == prefixes
        && installed.closed_ports == rules::closed_ports(cx, registry)
        && firewall.orphans == registry.orphans.links().len()
        && !changes.removed.values().chain(changes.added.values()).any(|user| user.publishes)
}

/// Changes the sources of the containers in `changes`. Returns `false` if the rules must be replaced instead.
fn update_sources(
    cx: &Context,
    registry: MutexGuard<'_, Registry>,
    firewall: &mut FirewallState,
    changes: &Difference<User>,
) -> Result<bool, Error> {
    let namespaces = changes.removed.values().chain(changes.added.values()).map(|user| &user.namespace);
    let desired = rules::sources(&registry, namespaces);
    let clients = rules::host_clients(&registry, &desired);
    drop(registry);

    let Some(rules) = &mut firewall.rules else { return Ok(false) };
    let mut before: BTreeSet<Neighbor> = BTreeSet::new();
    for namespace in desired.keys() {
        if let Some(sources) = firewall.sources.remove(namespace) {
            before.extend(sources);
        }
    }
    let after: BTreeSet<Neighbor> = desired.values().flatten().copied().collect();
    firewall.sources.extend(desired.into_iter().filter(|(_, sources)| !sources.is_empty()));

    let mut former_clients = BTreeSet::new();
    for source in &before {
        if rules.host_clients.remove(&source.mac) {
            former_clients.insert(source.mac);
        }
    }
    rules.host_clients.extend(&clients);

    let families = rules.families();
    for source in &before {
        rules.sources.remove(source);
    }
    rules.sources.extend(&after);

    remove_entries(cx, changes)?;
    let filtered = cx.filters.update_sources(&Segment::EgressBridge, before.iter().copied(), after.iter().copied());
    let remove = egress::elements(&before, &former_clients);
    let add = egress::elements(&after, &clients);
    let updated =
        if families == rules.families() { cx.nftables.update(&Owner::Host, egress::NAME, remove, add) } else { None };

    if !changes.removed.is_empty() {
        for address in addresses_of(changes.removed.values()) {
            firewall.active.remove(&address);
        }
        delete_stale_flows(cx, rules, &firewall.active);
    }
    firewall.active.extend(addresses_of(changes.added.values()));
    Ok(filtered.is_ok() && updated == Some(Ok(())))
}

/// Installs `rules`, enables forwarding and updates `host`. Returns whether the rules had been missing.
pub(super) fn install(cx: &Context, rules: &EgressRules, host: &mut HostForwarding) -> Result<bool, Error> {
    let failed = Error::kernel("install the egress rules for", plan::overlay::GATEWAY_BRIDGE);
    let families = rules.families();
    let current = cx.kernel.forwarding().map_err(&failed)?;

    // Forwarding must be enabled only while the rules that restrict it are loaded.
    let already_enabled: Vec<_> =
        families.iter().copied().filter(|family| !current.disabled.contains(family)).collect();
    cx.kernel.set_forwarding(&already_enabled).map_err(&failed)?;
    let table = egress::table(rules, &current, cx.filters.load().is_ok());
    let was_missing = cx.nftables.set(&Owner::Host, &Netns::Host, table).map_err(&failed)?;
    *host = current;

    cx.kernel.set_forwarding(&families).map_err(&failed)?;
    Ok(was_missing)
}

/// Installs `rules`. `released` says whether an egress address may have lost its endpoint.
fn replace_rules(
    cx: &Context,
    firewall: &mut FirewallState,
    rules: EgressRules,
    released: bool,
    force: bool,
    repair_bridge: impl FnOnce(&EndpointMirror<User>) -> Result<(), Error>,
) -> Result<(), Error> {
    let installed = firewall.rules.as_ref();
    let is_same_bridge = installed.is_some_and(|installed| {
        installed.prefixes == rules.prefixes && installed.published.is_empty() == rules.published.is_empty()
    });
    if force || !is_same_bridge {
        repair_bridge(&firewall.users)?;
    }

    cx.filters
        .set_sources(&Segment::EgressBridge, || rules.sources.clone())
        .map_err(Error::kernel("update the filter of", "the egress bridge"))?;
    let was_missing = install(cx, &rules, &mut firewall.host)?;
    if installed.is_none_or(|installed| installed.published != rules.published) {
        published_ports::save_published_ports(cx, &rules.published);
    }

    // A forced update follows a period in which the rules may have been missing.
    let ports_changed = match installed {
        Some(installed) if !force && !was_missing => installed.published != rules.published,
        _ => !rules.published.is_empty(),
    };
    if ports_changed || released || installed.is_none_or(|installed| !installed.sources.is_subset(&rules.sources)) {
        delete_stale_flows(cx, &rules, &firewall.active);
    }
    firewall.rules = Some(rules);
    Ok(())
}

fn addresses_of<'a>(users: impl Iterator<Item = &'a User>) -> impl Iterator<Item = IpAddr> {
    users.flat_map(|user| &user.neighbors).map(|entry| entry.address)
}

/// Deletes the routes and neighbor entries of the removed endpoints from the bridge.
fn remove_entries(cx: &Context, changes: &Difference<User>) -> Result<(), Error> {
    let routes = changes.removed.values().flat_map(|user| user.routes.clone()).map(Op::DelRoute);
    let neighbors = changes.removed.values().flat_map(|user| user.neighbors.clone()).map(Op::DelNeighbor);
    let ops: Vec<Op> = routes.chain(neighbors).collect();
    if ops.is_empty() {
        return Ok(());
    }

    cx.kernel
        .apply(&Netns::Host, plan::overlay::GATEWAY_TAG, &ops)
        .map_err(Error::kernel("update", "the egress bridge"))?;
    Ok(())
}

/// Deletes stale flows. A failure is only logged, so that containers can start on a kernel without ctnetlink.
pub(super) fn delete_stale_flows(cx: &Context, rules: &EgressRules, active: &BTreeSet<IpAddr>) {
    if let Err(error) = try_delete_stale_flows(cx, rules, active) {
        tracing::warn!(%error, "failed to delete stale NAT flows; existing UDP flows may reach the wrong container");
    }
}

fn try_delete_stale_flows(cx: &Context, rules: &EgressRules, active: &BTreeSet<IpAddr>) -> Result<(), kernel::Error> {
    let addresses = cx.kernel.host_addresses(None)?;
    let local = addresses.iter().map(|observed| observed.address.addr()).collect();
    cx.kernel.delete_flows(&Netns::Host, &|flow| flows::is_stale(flow, rules, active, &local))?;
    Ok(())
}
