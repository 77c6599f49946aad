//! Lets a VLAN parent's frames through the VLAN-aware bridge below it.
//!
//! Such a bridge exchanges frames with the host only in the VLANs of which the bridge itself is a member
//! (net/bridge/br_device.c, `br_dev_xmit`). Creating a VLAN interface on it does not add that membership. The VLANs of
//! its ports are the administrator's decision, and are never changed.

use model::{FindingCode, Network, Problem, ProvisionedKind, ProvisionedLink, VlanTag};
use plan::{LinkInfo, ObservedKind};
use store::Txn;

use crate::context::Context;
use crate::context::locks::Lock;
use crate::schema::access;
use crate::{Error, schema};

/// A bridge's membership of a VLAN.
struct Membership {
    bridge: LinkInfo,
    tag: VlanTag,
}

impl Membership {
    fn new(lower: Option<LinkInfo>, tag: VlanTag) -> Option<Self> {
        lower.filter(|link| link.kind == ObservedKind::Bridge).map(|bridge| Self { bridge, tag })
    }

    fn of(cx: &Context, parent: &ProvisionedLink) -> Result<Option<Self>, Error> {
        let ProvisionedKind::Vlan { lower, tag } = &parent.kind else { return Ok(None) };
        let link = cx.kernel.host_link(lower).map_err(Error::kernel("inspect interface", lower))?;
        Ok(Self::new(link, *tag))
    }

    fn is_missing(&self, cx: &Context) -> Result<bool, Error> {
        let failed = Error::kernel("read the VLAN filter of", &self.bridge.name);
        cx.kernel.bridge_drops_vlan(self.bridge.index, self.tag).map_err(failed)
    }

    fn set(&self, cx: &Context, is_member: bool) -> Result<(), Error> {
        let failed = Error::kernel("change the VLAN filter of", &self.bridge.name);
        cx.kernel.set_bridge_vlan(self.bridge.index, self.tag.id, is_member).map_err(failed)
    }

    fn command(&self) -> String {
        format!("bridge vlan add dev {} vid {} self", self.bridge.name, self.tag.id)
    }
}

/// Returns the key that marks the membership for `parent` as added by Trunkline.
fn marker(parent: &ProvisionedLink) -> String {
    format!("{}{}/", schema::BRIDGE_VLANS, parent.name)
}

/// Adds the membership that `parent` needs, if it is missing. The caller holds the parent's lock.
pub(super) fn join(cx: &Context, parent: &ProvisionedLink) -> Result<(), Error> {
    if let Some(membership) = Membership::of(cx, parent)?
        && membership.is_missing(cx)?
    {
        access::commit_to(&*cx.local, "record the bridge VLAN of", &parent.name, Txn::new().put(marker(parent), ""))?;
        membership.set(cx, true)?;
    }
    Ok(())
}

/// Removes the membership for `parent` if [`join`] added it.
pub(super) fn leave(cx: &Context, parent: &ProvisionedLink) -> Result<(), Error> {
    let key = marker(parent);
    if cx.local.get(&key).map_err(Error::store("read the bridge VLAN of", &parent.name))?.is_none() {
        return Ok(());
    }

    if let Some(membership) = Membership::of(cx, parent)? {
        membership.set(cx, false)?;
    }
    access::commit_to(&*cx.local, "delete the bridge VLAN of", &parent.name, Txn::new().delete(key))
}

/// Restores the memberships of all parents that Trunkline created.
pub(crate) fn repair(cx: &Context) {
    let parents = cx.registry.lock().parents().clone();
    for (name, parent) in parents {
        if let Ok(None) = missing_command(cx, &parent) {
            continue;
        }

        // Skip a parent that is being created or removed, or was removed after the inspection.
        let Some(_guard) = cx.locks.try_take(Lock::Parent(name.clone())) else { continue };
        let is_current = cx.registry.lock().parents().get(&name) == Some(&parent);
        if is_current && let Err(error) = join(cx, &parent) {
            tracing::warn!(parent = %name, %error, "failed to repair the VLAN filter of a bridge; will retry");
        }
    }
}

/// Returns the command that does what [`join`] would.
pub(super) fn missing_command(cx: &Context, parent: &ProvisionedLink) -> Result<Option<String>, Error> {
    let Some(membership) = Membership::of(cx, parent)? else { return Ok(None) };
    Ok(membership.is_missing(cx)?.then(|| membership.command()))
}

/// Reports a bridge that drops the frames of the network's parent, regardless of who created that parent.
pub(crate) fn problem(cx: &Context, network: &Network) -> Result<Option<Problem>, Error> {
    let Some(name) = &network.parent else { return Ok(None) };
    let failed = Error::kernel("inspect parent interface", name);
    let link = cx.kernel.host_link(name).map_err(&failed)?;
    let Some(LinkInfo { kind: ObservedKind::Vlan(tag), lower: Some(lower), lower_elsewhere: false, .. }) = link else {
        return Ok(None);
    };

    let lower = cx.kernel.host_link_by_index(lower).map_err(&failed)?;
    let Some(membership) = Membership::new(lower, tag) else { return Ok(None) };
    if !membership.is_missing(cx)? {
        return Ok(None);
    }

    let bridge = &membership.bridge.name;
    let reason =
        format!("the VLAN filter of {bridge} drops the frames of {name}; hint: run `{}`", membership.command());
    Ok(Some(Problem::new(FindingCode::ConfigurationDrift, reason)))
}
