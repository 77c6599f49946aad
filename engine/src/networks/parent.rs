//! Provisions VLAN and dummy interfaces as network parents.

use kernel::Netns;
use model::{LinkName, Network, Parent, ProvisionedLink};
use plan::parent;

use crate::context::Context;
use crate::context::locks::Lock;
use crate::networks::inspect::{ALTNAME_LABEL, HostLinkCache};
use crate::networks::{bridge_vlan, dismantle, local_parent};
use crate::{Error, schema};

/// The errno for "network is down".
const ENETDOWN: i32 = 100;

/// Creates the parent of a cluster network if it does not exist on this host yet.
pub(crate) fn ensure_parent(cx: &Context, network: &Network) -> Result<(), Error> {
    if cx.records.provisions_on_first_use() { provision(cx, network) } else { Ok(()) }
}

/// Creates the VLAN or dummy interface that is the network's parent, unless it exists or is already recorded.
pub(crate) fn provision(cx: &Context, network: &Network) -> Result<(), Error> {
    let Some(parent) = &network.parent else { return Ok(()) };
    if cx.registry.lock().parents().contains_key(parent) {
        return Ok(());
    }
    let existing = cx.kernel.host_link(parent).map_err(Error::kernel("inspect parent interface", parent))?;
    if existing.is_some() {
        return Ok(());
    }

    let requested = cx.registry.lock().current_parent(network);
    let _guard = cx.locks.take(parent_locks(cx, &requested));
    if cx.registry.lock().parents().contains_key(parent) {
        return Ok(());
    }

    let provisioned = cx.registry.lock().parents().clone();
    let host = HostLinkCache::new(cx.kernel.as_ref());
    let choice = parent::choose(&requested, network.settings.driver.kind(), &network.id, &host, &provisioned);
    if let Some(error) = host.error.into_inner() {
        let with_context = Error::kernel("inspect parent interface", parent);
        return Err(with_context(error));
    }

    let mut parents = choice?.to_create;
    parent::avoid_tags(&mut parents, &provisioned);
    let txn = schema::put_parents(store::Txn::new(), &parents);
    cx.local.commit(txn).map_err(Error::store("record the parent interfaces of network", &network.name))?;
    cx.registry.lock().add_parents(&parents);

    if let Err(error) = create_parents(cx, network, &parents) {
        // Nothing uses these parents yet, so remove them and let the next attach start over.
        if let Err(undo) = dismantle::remove_parents(cx, &parents) {
            tracing::error!(
                network = %network.name, error = %undo,
                "failed to remove partially created parent interfaces"
            );
        }
        return Err(error);
    }
    Ok(())
}

/// Returns the alternative name by which a network specifies its parent, unless the parent is a VLAN.
pub(crate) fn parent_altname(network: &Network) -> Option<&str> {
    let is_vlan = network.options.contains_key("vlan") || network.options.contains_key("link");
    let given = network.labels.get(ALTNAME_LABEL).or(network.options.get("parent"))?;
    if is_vlan || given == Parent::AUTO || given.contains('.') {
        return None;
    }

    let primary = network.parent.as_ref()?;
    (primary.as_str() != given).then_some(given)
}

/// Resolves a parent that `network` specifies by an alternative name. If its primary name has changed, updates the
/// registry and the returned network.
///
/// The record holds the primary name on the host that created the network. The name may be different on this host, or
/// the interface may have been renamed since.
pub(crate) fn track_parent_altname(cx: &Context, mut network: Network) -> Network {
    let Some(altname) = parent_altname(&network) else { return network };
    if local_parent::chosen(cx, &network).is_some() {
        return network;
    }

    let primary = cx.kernel.alternative_name(altname).unwrap_or_default();
    if primary.is_some() && primary != network.parent {
        let mut registry = cx.registry.lock();
        if let Some(known) = registry.networks.get_mut(&network.id) {
            known.parent.clone_from(&primary);
        }
        registry.refresh_exclusions();
        network.parent = primary;
    }
    network
}

pub(super) fn create_parents(cx: &Context, network: &Network, parents: &[ProvisionedLink]) -> Result<(), Error> {
    for record in parents {
        bridge_vlan::join(cx, record)?;

        let plan = plan::provisioned(record);
        match cx.kernel.apply(&Netns::Host, plan.link.tag, &plan::delta(&plan, None)) {
            // The lower link is down. The kernel brings its VLANs up with it (net/8021q/vlan.c, `NETDEV_UP`).
            Err(error) if error.errno() == Some(ENETDOWN) => {
                tracing::warn!(
                    network = %network.name, interface = %plan.link.alias,
                    "VLAN interface will stay down until its underlying interface is up"
                );
            }
            Err(error) if network.has_own_dummy() => {
                return Err(Error::IsolatedNetwork { network: network.name.to_string(), source: Box::new(error) });
            }
            result => {
                result.map_err(Error::kernel("create the host interfaces for network", &network.name))?;
            }
        }
    }
    Ok(())
}

/// Raises the MTU of the network's provisioned parents to the network's MTU, lowest link first.
pub(crate) fn raise_parent_mtus(cx: &Context, network: &Network) -> Result<(), Error> {
    let Some(mtu) = network.settings.mtu else { return Ok(()) };
    let chain: Vec<ProvisionedLink> = cx.registry.lock().parent_chain(network.parent.as_ref()).cloned().collect();
    for record in chain.iter().rev() {
        let link = cx.kernel.host_link(&record.name).map_err(Error::kernel("raise the MTU of", &record.name))?;
        if link.is_some_and(|link| link.mtu < mtu) {
            cx.kernel
                .apply(&Netns::Host, plan::LinkTag(record.group), &[plan::Op::SetMtu(mtu)])
                .map_err(Error::kernel("raise the MTU of", &record.name))?;
        }
    }
    Ok(())
}

/// Returns the locks for the links that creating `parent` may add.
///
/// An unmanaged lower link is not locked, so VLANs on one trunk can be created concurrently. A provisioned lower link
/// is locked, because it is deleted with its last network.
pub(super) fn parent_locks(cx: &Context, parent: &Parent) -> Vec<Lock> {
    let key = |name: &LinkName| Lock::Parent(name.clone());
    match parent {
        Parent::None => Vec::new(),
        Parent::Named { name, steps } => steps.iter().map(|s| key(&s.name)).chain([key(name)]).collect(),
        Parent::Vlan(step) => {
            let provisioned = cx.registry.lock().parents().contains_key(&step.lower);
            if provisioned { vec![key(&step.lower), key(&step.name)] } else { vec![key(&step.name)] }
        }
    }
}

/// Returns the locks for `parent` and the links below it in its provisioned chain.
pub(crate) fn chain_locks(cx: &Context, parent: &LinkName) -> Vec<Lock> {
    let registry = cx.registry.lock();
    let lower = registry.parent_chain(Some(parent)).filter_map(ProvisionedLink::lower);
    [parent].into_iter().chain(lower).cloned().map(Lock::Parent).collect()
}
