//! Moves a network to another parent interface on this host, for `trunkline setup --parent`.
//!
//! The kernel cannot change the parent of a macvlan or ipvlan interface. A move therefore records the new parent, and
//! deletes the interfaces on any other one. The repair that follows a lost NIC then recreates them, with the same names
//! and addresses. The record stays marked until no old interface is left, so a crash only delays the move.

use kernel::{Netns, SandboxPath};
use model::update::SettingChange;
use model::{EndpointId, ErrorCode, LinkName, Network, NetworkId, Parent, Stage};
use plan::{LinkTag, Op};

use crate::context::Context;
use crate::context::events::EventKind;
use crate::context::locks::Lock;
use crate::interfaces::{auto_parent, guards, lan, namespaces};
use crate::networks::local_parent::LocalParent;
use crate::networks::{draft, inspect, local_parent, parent};
use crate::registry::reference;
use crate::{Error, persist, request, schema};

/// Makes `requested` the parent of `network` on this host, and returns the change. Returns `None` if it already is.
/// With `dry_run`, only validates the new parent.
pub(crate) fn begin(
    cx: &Context,
    network: &Network,
    requested: &str,
    dry_run: bool,
) -> Result<Option<SettingChange>, Error> {
    let _guard = cx.locks.take([Lock::Network(network.id.clone())]);
    let network = cx.registry.lock().network(network.id.as_str())?.clone();
    let (parent, name) = resolve(cx, &network, requested)?;
    if network.parent.as_ref() == Some(&name) {
        return Ok(None);
    }

    draft::check_parent_sharing(&cx.registry.lock(), &name, &network.settings)?;
    // The containers may work where they are, so a mistyped name must not cut them off.
    if let Some(base) = parent.base().filter(|base| !lan::is_connected(cx, base)) {
        let message = format!(
            "cannot move network {} to {base}, which is down or has no carrier; hint: connect it first, or choose \
             another interface from `trunkline parent ls`",
            network.name
        );
        return Err(Error::Invalid(ErrorCode::InvalidParent, message));
    }

    let old = Some(reference::display_or_empty(network.parent.as_ref()));
    let change = SettingChange { setting: "parent interface".into(), old, new: Some(name.to_string()) };
    if dry_run {
        return Ok(Some(change));
    }

    let mut former = local_parent::read(cx, &network.id)?.map(|record| record.former).unwrap_or_default();
    former.extend(network.parent.clone());
    former.retain(|other| *other != name);
    local_parent::write(cx, &network, LocalParent { network: network.id.clone(), parent, former, is_moving: true })?;

    let attributes = [("changes", change.to_string())];
    cx.events.emit(EventKind::NETWORK_UPDATE, network.id.as_str(), network.name.as_str(), &attributes);
    Ok(Some(change))
}

/// Returns the parent that `requested` stands for, and the name of its interface. Fails if `network` cannot use it.
fn resolve(cx: &Context, network: &Network, requested: &str) -> Result<(Parent, LinkName), Error> {
    if let Some(reason) = request::unsupported(network) {
        return Err(Error::Conflict(ErrorCode::Unsupported, reason));
    }
    let current = cx.registry.lock().current_parent(network);
    let mut parent = Parent::parse(Some(requested), None, None, None)?;
    if network.settings.driver.is_overlay() || current == Parent::None || parent == Parent::None {
        let message = format!("network {} can only move from one LAN interface to another", network.name);
        return Err(Error::Invalid(ErrorCode::InvalidParent, message));
    }

    // A name such as `eth1.20` cannot express that the VLAN uses 802.1ad, so take the protocol from the current parent.
    let ids = |parent: &Parent| Vec::from_iter(parent.tags().iter().map(|tag| tag.id));
    if let Some(outer) = current.tags().first().filter(|_| ids(&current) == ids(&parent)) {
        parent = Parent::parse(Some(requested), None, Some(&outer.protocol.to_string()), None)?;
    }

    let parent = auto_parent::resolve(cx, &parent, &network.subnets)?;
    let name = inspect::inspect_local_parent(cx, network, &parent)?.name.ok_or(plan::Error::NoParent)?;
    if parent.name() == Some(&name) {
        return Ok((parent, name));
    }
    // The user has given an alternative name.
    Ok((Parent::Named { name: name.clone(), steps: Vec::new() }, name))
}

/// Returns the networks that may still have interfaces on a former parent.
pub(crate) fn unfinished(cx: &Context) -> Result<Vec<NetworkId>, Error> {
    let records: Vec<LocalParent> = schema::list(cx.local.as_ref(), schema::LOCAL_PARENTS)?;
    Ok(records.into_iter().filter(|record| record.is_moving).map(|record| record.network).collect())
}

/// Creates the new parent of a moving network if that is a VLAN, and deletes the interfaces on other parents.
///
/// The move ends only with a call that finds no such interface, because a repair that began before the move can still
/// create one on the old parent.
pub(crate) fn clear_former_parents(cx: &Context, id: &NetworkId) -> Result<(), Error> {
    let Ok(network) = cx.registry.lock().network(id.as_str()).cloned() else { return Ok(()) };
    parent::provision(cx, &network)?;
    parent::raise_parent_mtus(cx, &network)?;

    let _guard = cx.locks.take([Lock::Network(id.clone())]);
    let Some(record) = local_parent::read(cx, id)? else { return Ok(()) };
    let failed = Error::kernel("move the interfaces of network", &network.name);
    let Some(name) = record.parent.name() else { return Ok(()) };
    let Some(parent) = cx.kernel.host_link(name).map_err(&failed)? else { return Ok(()) };
    // A macvlan interface on top of another one gets the latter's parent (drivers/net/macvlan.c,
    // `macvlan_common_newlink`).
    let is_nested = matches!(parent.kind, plan::ObservedKind::Macvlan(_) | plan::ObservedKind::Ipvlan(..));
    let lower = parent.lower.filter(|_| is_nested).unwrap_or(parent.index);

    cx.repairs.excuse();
    let mut was_clear = delete_unless_on(cx, &Netns::Host, plan::host_access_tag(id), lower).map_err(&failed)?;
    let path = namespaces::namespace_path(cx, &network);
    if let Ok(namespace) = cx.kernel.namespace(&path) {
        let dns = Netns::Sandbox(SandboxPath { path, id: namespace });
        was_clear &= delete_unless_on(cx, &dns, plan::dns::tag(&network), lower).map_err(&failed)?;
    }

    let endpoints = Vec::from_iter(cx.registry.lock().endpoints.on(id).iter().map(|endpoint| endpoint.id.clone()));
    for endpoint in &endpoints {
        was_clear &= clear_endpoint(cx, &network, endpoint, lower).map_err(&failed)?;
    }

    if was_clear {
        local_parent::write(cx, &network, LocalParent { is_moving: false, ..record })?;
    }
    Ok(())
}

/// Deletes the interface of an endpoint unless it is on the link `lower`. Returns whether there was nothing to do.
fn clear_endpoint(cx: &Context, network: &Network, id: &EndpointId, lower: u32) -> Result<bool, kernel::Error> {
    let _guard = cx.locks.endpoint(id);
    let Some(endpoint) = cx.registry.lock().endpoints.get(id).cloned() else { return Ok(true) };
    let tag = LinkTag::of(id.as_str());

    if let Some([uplink, _]) = guards::guard_links(cx, network, &endpoint) {
        let Ok(guard) = guards::guard_netns(cx, id) else { return Ok(true) };
        return delete_unless_on(cx, &guard, uplink.link.tag, lower);
    }
    match persist::handoff_stage(cx, id) {
        // Docker is about to move the interface into its container, and would fail without it.
        Some(Stage::Staged) => Ok(false),
        // The next `Join` call creates the interface again.
        Some(Stage::Reserved | Stage::Returned) => delete_unless_on(cx, &Netns::Host, tag, lower),
        Some(Stage::Live) | None => delete_unless_on(cx, &namespaces::netns_of(&endpoint.attachment), tag, lower),
    }
}

/// Deletes the interface with `tag` unless it is on the link `lower`. Returns whether there was nothing to do.
fn delete_unless_on(cx: &Context, netns: &Netns, tag: LinkTag, lower: u32) -> Result<bool, kernel::Error> {
    let observed = match cx.kernel.observe(netns, Some(&[tag])) {
        Err(error) if error.is_namespace_gone() => return Ok(true),
        observed => observed?,
    };
    if observed.iter().all(|link| link.info.lower == Some(lower)) {
        return Ok(true);
    }

    cx.kernel.apply(netns, tag, &[Op::DelLink])?;
    if let Some(sandbox) = netns.namespace() {
        cx.readings.invalidate(&sandbox.id);
    }
    Ok(false)
}
