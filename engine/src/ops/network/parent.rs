//! Links that are made as parents: VLANs and dummies.

use crate::context::Context;
use crate::locks::Lock;
use crate::ops::network::inspect::HostNow;
use crate::ops::network::teardown::remove_parents;
use crate::{Error, schema};
use kernel::Netns;
use model::{LinkName, Network, NetworkSpec, Parent, ProvisionedLink};
use plan::parent;

/// ENETDOWN.
const NETWORK_DOWN: i32 = 100;

/// The parent of a network that another host made, provisioned here as it was there.
pub(crate) fn ensure_parent(cx: &Context, network: &Network) -> Result<(), Error> {
    let Some(parent) = network.parent.as_ref().filter(|_| cx.records.provisions_on_first_use()) else { return Ok(()) };
    let failed = || Error::kernel("inspect parent interface", parent);
    if cx.registry.lock().parents().contains_key(parent) || cx.kernel.host_link(parent).map_err(failed())?.is_some() {
        return Ok(());
    }
    let spec = NetworkSpec {
        name: network.name.to_string(),
        driver: network.settings.driver.kind().to_string(),
        options: network.options.clone(),
        ..NetworkSpec::default()
    };
    let asked = spec.resolve()?.parent;
    let _guard = cx.locks.take(parent_locks(cx, &asked));
    if cx.registry.lock().parents().contains_key(parent) {
        return Ok(());
    }
    let provisioned = cx.registry.lock().parents().clone();
    let host = HostNow::new(cx.kernel.as_ref());
    let choice = parent::choose(&asked, network.settings.driver.kind(), &network.id, &host, &provisioned);
    if let Some(error) = host.error.into_inner() {
        return Err(failed()(error));
    }
    let make = choice?.to_create;
    let txn = schema::put_parents(store::Txn::new(), &make);
    cx.local.commit(txn).map_err(Error::store("record the parent interfaces of network", &network.name))?;
    cx.registry.lock().add_parents(&make);
    make_parents(cx, network, &make).inspect_err(|_| {
        // Nothing stands on them: the next attach begins anew.
        if let Err(undo) = remove_parents(cx, &make) {
            tracing::error!(
                network = %network.name, error = %undo,
                "failed to remove partially created parent interfaces"
            );
        }
    })
}

pub(super) fn make_parents(cx: &Context, network: &Network, make: &[ProvisionedLink]) -> Result<(), Error> {
    for plan in make.iter().map(plan::provisioned) {
        match cx.kernel.apply(&Netns::Host, plan.link.tag, &plan::delta(&plan, None)) {
            // The link below is down. The kernel sets its VLANs up with it (net/8021q/vlan.c, NETDEV_UP).
            Err(error) if error.errno() == Some(NETWORK_DOWN) => {
                tracing::warn!(
                    network = %network.name, interface = %plan.link.alias,
                    "VLAN interface will stay down until its underlying interface is up"
                );
            }
            Err(error) if network.has_own_dummy() => {
                return Err(Error::IsolatedNetwork { network: network.name.to_string(), source: Box::new(error) });
            }
            made => {
                made.map_err(Error::kernel("create the host interfaces for network", &network.name))?;
            }
        }
    }
    Ok(())
}

/// Has the VLANs that were made for a network's parent carry its MTU, the lowest first.
pub(super) fn widen_parents(cx: &Context, network: &Network) -> Result<(), Error> {
    let Some(mtu) = network.settings.mtu else { return Ok(()) };
    let mut chain = Vec::new();
    {
        let registry = cx.registry.lock();
        let mut next = network.parent.as_ref().and_then(|parent| registry.parents().get(parent));
        while let Some(record) = next {
            chain.push(record.clone());
            next = record.lower().and_then(|lower| registry.parents().get(lower));
        }
    }
    for record in chain.iter().rev() {
        let failed = || Error::kernel("raise the MTU of", &record.name);
        if cx.kernel.host_link(&record.name).map_err(failed())?.is_some_and(|link| link.mtu < mtu) {
            let raise = [plan::Op::SetMtu(mtu)];
            cx.kernel.apply(&Netns::Host, plan::LinkTag(record.group), &raise).map_err(failed())?;
        }
    }
    Ok(())
}

/// The keys under which the links that a request may make are reserved. Not the link below them, which
/// is left as it is, for VLANs of one trunk are made side by side; but one that goes with its last network.
pub(super) fn parent_locks(cx: &Context, parent: &Parent) -> Vec<Lock> {
    let key = |name: &LinkName| Lock::Parent(name.clone());
    match parent {
        Parent::None => Vec::new(),
        Parent::Named { name, steps } => steps.iter().map(|s| key(&s.name)).chain([key(name)]).collect(),
        Parent::Vlan(step) => {
            let provisioned = cx.registry.lock().parents().contains_key(&step.lower);
            provisioned.then(|| key(&step.lower)).into_iter().chain([key(&step.name)]).collect()
        }
    }
}

/// The locks by which a parent and the provisioned links below it are reserved.
pub(crate) fn chain_locks(cx: &Context, parent: &LinkName) -> Vec<Lock> {
    let registry = cx.registry.lock();
    let mut locks = vec![Lock::Parent(parent.clone())];
    let mut next = registry.parents().get(parent);
    while let Some(lower) = next.and_then(ProvisionedLink::lower) {
        locks.push(Lock::Parent(lower.clone()));
        next = registry.parents().get(lower);
    }
    locks
}
