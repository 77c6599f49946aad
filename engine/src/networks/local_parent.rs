//! Chooses and remembers the parent that this host uses for a network.
//!
//! Interface names differ between hosts, so the name in a network's record is only a default. A host's own choice is in
//! its embedded store, and replaces that name in the registry.

use model::{LinkName, Network, NetworkId, Parent};
use serde::{Deserialize, Serialize};
use store::{Store, Txn};

use crate::context::Context;
use crate::context::locks::Lock;
use crate::interfaces::auto_parent;
use crate::networks::inspect;
use crate::registry::Registry;
use crate::registry::addresses::address_space;
use crate::schema::access;
use crate::{Error, schema};

/// The stored choice of this host.
#[derive(Serialize, Deserialize)]
pub(crate) struct LocalParent {
    pub(crate) network: NetworkId,
    pub(super) parent: Parent,
    /// The parents from which the user has moved the network. A runtime's definition may still name one of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) former: Vec<LinkName>,
    /// Whether interfaces may still exist on a former parent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_moving: bool,
}

impl LocalParent {
    fn new(network: &Network, parent: Parent) -> Self {
        Self { network: network.id.clone(), parent, former: Vec::new(), is_moving: false }
    }
}

pub(crate) fn key(network: &NetworkId) -> String {
    format!("{}{network}/", schema::LOCAL_PARENTS)
}

pub(crate) fn load(cx: &Context) -> Result<(), Error> {
    for LocalParent { network, parent, .. } in schema::list(cx.local.as_ref(), schema::LOCAL_PARENTS)? {
        cx.registry.lock().set_local_parent(&network, parent);
    }
    Ok(())
}

/// Records this host's choice. The caller holds the network's lock.
pub(super) fn remember(cx: &Context, network: &Network, parent: Parent) -> Result<(), Error> {
    let record = match read(cx, &network.id)? {
        Some(earlier) => LocalParent { parent, ..earlier },
        None => LocalParent::new(network, parent),
    };
    write(cx, network, record)
}

pub(super) fn read(cx: &Context, network: &NetworkId) -> Result<Option<LocalParent>, Error> {
    let key = key(network);
    let entry = cx.local.get(&key).map_err(Error::store("read", &key))?;
    entry.map(|entry| schema::read(&key, &entry.value)).transpose()
}

/// Replaces this host's record for `network`. The caller holds the network's lock.
pub(super) fn write(cx: &Context, network: &Network, record: LocalParent) -> Result<(), Error> {
    let txn = Txn::new().put(key(&network.id), schema::json(&record));
    access::commit_to(&*cx.local, "record the parent interface of network", &network.name, txn)?;
    cx.registry.lock().set_local_parent(&network.id, record.parent);
    Ok(())
}

/// Extends `txn` to make the parent in this host's record of `network` its choice, unless it has made one.
pub(crate) fn pin(local: &dyn Store, txn: Txn, network: &Network) -> Result<Txn, Error> {
    let key = key(&network.id);
    let mut parent = network.requested_parent();
    if parent.is_auto() || local.get(&key).map_err(Error::store("read", &key))?.is_some() {
        return Ok(txn);
    }

    // The option may use an alternative name.
    if let Some(name) = &network.parent
        && parent.name() != Some(name)
    {
        parent = Parent::Named { name: name.clone(), steps: Vec::new() };
    }
    Ok(txn.put(key, schema::json(&LocalParent::new(network, parent))))
}

pub(super) fn forget(cx: &Context, network: &Network) -> Result<(), Error> {
    if chosen(cx, network).is_some() {
        let txn = Txn::new().delete(key(&network.id));
        access::commit_to(&*cx.local, "delete the local records of network", &network.name, txn)?;
        cx.registry.lock().remove_local_parent(&network.id);
    }
    Ok(())
}

pub(super) fn chosen(cx: &Context, network: &Network) -> Option<Parent> {
    cx.registry.lock().local_parent(&network.id).cloned()
}

/// Returns the interface that a local definition of `network` means by `requested`.
pub(super) fn resolve(cx: &Context, network: &Network, requested: &Parent) -> Result<Parent, Error> {
    if requested.is_auto() {
        return match chosen(cx, network) {
            Some(parent) if parent.tags() == requested.tags() => Ok(parent),
            _ => auto_parent::resolve(cx, requested, &network.subnets),
        };
    }

    // Podman and CNI send their definition with every start. It must neither fail nor undo a move by the user.
    if let Some(name) = requested.name()
        && network.parent.as_ref() != Some(name)
        && let Some(record) = read(cx, &network.id)?
        && record.former.contains(name)
    {
        return Ok(record.parent);
    }

    // The definition may use an alternative name.
    if let Some(name) = requested.name()
        && network.parent.as_ref() != Some(name)
        && let Some(link) = cx.kernel.host_link(name).map_err(Error::kernel("inspect parent interface", name))?
        && link.name != name.as_str()
    {
        return Ok(Parent::Named { name: link.name.parse()?, steps: Vec::new() });
    }
    Ok(requested.clone())
}

/// Returns whether this host may use `parent` in place of the network's current one.
pub(crate) fn can_move(cx: &Context, registry: &Registry, network: &Network, parent: &Parent) -> bool {
    let recorded = network.requested_parent();
    if recorded == Parent::None || *parent == Parent::None {
        return false;
    }

    // One host may be on a trunk and another on an access port, but only a given subnet shows that it is one LAN.
    let is_one_untagged = recorded.tags().is_empty() || parent.tags().is_empty();
    let has_given_subnet = network.subnets.iter().any(|subnet| !subnet.learned);
    let is_same_vlan = recorded.tags() == parent.tags() || (is_one_untagged && has_given_subnet);

    let is_in_use = registry.endpoints.count_on(&network.id) > 0
        || registry.runtimes.bindings.values().any(|binding| binding.network == network.id);
    is_same_vlan && !is_in_use && !address_space::originates_from(network, cx.records.origin())
}

/// Returns whether a local definition with the parent `requested` can use `network`.
pub(crate) fn accepts(cx: &Context, network: &Network, requested: &Parent) -> bool {
    if *requested == Parent::None && network.has_own_dummy() {
        return true;
    }

    // A failed lookup is not a difference. `adopt` reports it.
    let Ok(parent) = resolve(cx, network, requested) else { return true };
    let registry = cx.registry.lock();
    // A concurrent request may have adopted the parent.
    let network = registry.networks.get(&network.id).unwrap_or(network);
    parent.name() == network.parent.as_ref() || can_move(cx, &registry, network, &parent)
}

/// Makes this host use the parent of a local definition that `network` [accepts].
pub(crate) fn adopt(cx: &Context, network: &Network, requested: &Parent) -> Result<(), Error> {
    if *requested == Parent::None {
        return Ok(());
    }

    let parent = resolve(cx, network, requested)?;
    let is_undecided = (requested.is_auto() || network.requested_parent().is_auto()) && chosen(cx, network).is_none();
    if is_undecided || parent.name() != network.parent.as_ref() {
        choose(cx, network, parent)?;
    }
    Ok(())
}

/// Returns `network` with the parent that a new endpoint on this host must use.
pub(crate) fn with_local_parent(cx: &Context, network: Network) -> Result<Network, Error> {
    let requested = network.requested_parent();
    if chosen(cx, &network).is_some() {
        follow_lan(cx, &network);
    } else if requested.is_auto() {
        adopt(cx, &network, &requested)?;
    } else if can_move(cx, &cx.registry.lock(), &network, &requested) {
        // The name comes from another host.
        replace_unusable(cx, &network, &requested)?;
    }

    let parent = cx.registry.lock().networks.get(&network.id).unwrap_or(&network).parent.clone();
    Ok(Network { parent, ..network })
}

/// Follows an automatic parent that was renamed, replaced, or added to a bridge or bond.
pub(crate) fn follow_lan(cx: &Context, network: &Network) {
    if let Some(current) = chosen(cx, network)
        && network.requested_parent().is_auto()
        && let Err(error) = replace_unusable(cx, network, &current)
    {
        tracing::debug!(network = %network.name, %error, "failed to replace the parent interface");
    }
}

/// Replaces a parent that is missing or has become a port. Only an address in the network's subnet shows that another
/// interface is on the same LAN: a default route also moves when the parent is merely late.
fn replace_unusable(cx: &Context, network: &Network, current: &Parent) -> Result<(), Error> {
    let Some(name) = current.base() else { return Ok(()) };
    let link = cx.kernel.host_link(name).map_err(Error::kernel("inspect parent interface", name))?;
    if link.is_some_and(|link| link.master.is_none()) || !current.tags().is_empty() {
        return Ok(());
    }

    match auto_parent::in_subnets(cx, &network.subnets)? {
        Some(parent) if parent != *current => choose(cx, network, parent),
        _ => Ok(()),
    }
}

fn choose(cx: &Context, network: &Network, parent: Parent) -> Result<(), Error> {
    let _guard = cx.locks.take([Lock::Network(network.id.clone())]);
    let is_ready = cx.registry.lock().networks.is_ready(&network.id);
    if !is_ready || chosen(cx, network).as_ref() == Some(&parent) {
        return Ok(());
    }

    inspect::inspect_local_parent(cx, network, &parent)?;
    if let Some(name) = parent.name() {
        tracing::info!(network = %network.name, parent = %name, "selected the parent interface");
    }
    remember(cx, network, parent)
}
