//! Creates the tunnel for the first local endpoint on an encrypted overlay, repairs it, and removes it after the last.

use kernel::{Netns, SandboxPath, WireguardLink};
use model::{ErrorCode, LinkName, Network, NetworkId};
use plan::wireguard::{Change, Device, TAG};
use plan::{ObservedKind, Op};

use crate::Error;
use crate::context::Context;
use crate::interfaces::namespaces;
use crate::managers::wireguard::key::HostKey;
use crate::managers::wireguard::{TunnelState, WireguardManager, kernel_peers};

pub(super) const USERSPACE_WARNING: &str = "encrypted overlays use wireguard-go, which is much slower than the \
    kernel's WireGuard; hint: install the wireguard kernel module and reboot";

/// Returns whether a new interface must use wireguard-go. Fails if the host has no WireGuard at all.
pub(super) fn needs_userspace(cx: &Context) -> Result<bool, Error> {
    match cx.kernel.supports("wireguard") {
        Ok(()) => Ok(false),
        Err(error) if !error.is_missing_module() => Err(Error::kernel("detect", "WireGuard support")(error)),
        Err(_) if cx.kernel.has_wireguard_go() => Ok(true),
        Err(_) => Err(Error::Conflict(
            ErrorCode::KernelModuleMissing,
            format!(
                "encrypted overlays need WireGuard, which the kernel of {} does not support; hint: run `modprobe \
                 wireguard`, or install the slower wireguard-go",
                cx.this_host.name
            ),
        )),
    }
}

fn link_name(cx: &Context) -> Result<LinkName, Error> {
    plan::wireguard::link_name(&cx.this_host.id).ok_or_else(|| Error::Internal("invalid WireGuard link name".into()))
}

/// Returns the transit namespace, if it exists.
pub(super) fn transit_namespace(cx: &Context) -> Option<SandboxPath> {
    let path = namespaces::transit_path(cx);
    cx.kernel.namespace(&path).ok().map(|id| SandboxPath { path, id })
}

/// Returns the interface that `namespace` should have, and the operations that would create or repair it.
pub(super) fn link_drift(cx: &Context, namespace: SandboxPath) -> Result<(WireguardLink, Vec<Op>), Error> {
    let name = link_name(cx)?;
    let observed = cx.kernel.observe(&Netns::Overlay(namespace.clone()), Some(&[TAG]));
    let observed = observed.map_err(Error::kernel("inspect", &name))?.pop();

    // Keep an existing interface even if the other implementation is now preferred, because it carries traffic.
    let userspace = match &observed {
        Some(link) => link.info.kind == ObservedKind::Other("tun".into()),
        None => needs_userspace(cx)?,
    };
    let ops = plan::wireguard::link(&cx.this_host.id, userspace).map(|plan| plan::delta(&plan, observed.as_ref()));
    Ok((WireguardLink { namespace, name, userspace }, ops.unwrap_or_default()))
}

/// Returns the changes that would give `device` this host's key and port.
pub(super) fn device_drift(cx: &Context, device: &Device, key: &HostKey) -> Vec<Change> {
    let port = cx.config.wireguard.port;
    let mut changes = Vec::new();
    if device.private_key.as_ref() != Some(&key.private) {
        changes.push(Change::SetPrivateKey(key.private.clone()));
    }
    if device.port != port {
        changes.push(Change::SetPort(port));
    }
    changes
}

impl WireguardManager {
    /// Makes the tunnel carry `network`, if this host is on it. Does no I/O if it already does.
    pub(crate) fn ensure_tunnel(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        let mut state = self.tunnel.lock();
        let mut members = self.members.lock();
        if state.is_ready && members.active.contains(&network.id) || !is_used(cx, &network.id) {
            return Ok(());
        }

        members.active.insert(network.id.clone());
        if state.is_ready {
            let synced = kernel_peers::sync_peers(cx, &mut members);
            state.is_ready = synced.is_ok();
            return synced;
        }

        // Include the other networks, or the peers that only they need would be removed.
        members.active = used_networks(cx).into_iter().collect();
        drop(members);
        self.converge_tunnel(cx, &mut state)
    }

    fn converge_tunnel(&self, cx: &Context, state: &mut TunnelState) -> Result<(), Error> {
        let link = converge_link(cx)?;
        let failed = Error::kernel("configure", link.name.clone());
        let device = cx.kernel.wireguard(&link).map_err(&failed)?;
        let key = choose_key(cx, state.key.clone(), &device)?;
        state.key = Some(key.clone());

        let changes = device_drift(cx, &device, &key);
        if !changes.is_empty() {
            cx.kernel.configure_wireguard(&link, &changes).map_err(|error| explain(cx, error, &failed))?;
        }

        {
            let mut members = self.members.lock();
            members.link = Some(link);
            kernel_peers::sync_peers(cx, &mut members)?;
        }
        state.is_ready = true;

        if key.is_due(cx) && cx.records.outage().is_none() && self.check_peers_can_follow(cx).is_ok() {
            match self.rotate(cx, state) {
                Ok(()) => return Ok(()),
                Err(error) => tracing::warn!(%error, "keeping the WireGuard key for now; will retry"),
            }
        }
        self.try_publish(cx, &key);
        Ok(())
    }

    /// Removes the peers that only `network` needed if this host is no longer on it, or the tunnel if it is unused.
    pub(crate) fn release_tunnel(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        let mut state = self.tunnel.lock();
        if is_used(cx, &network.id) {
            return Ok(());
        }
        let is_removed = self.remove_if_unused(cx, &mut state)?;
        if is_removed || may_have_unknown_users(cx) {
            return Ok(());
        }

        let mut members = self.members.lock();
        let was_active = members.active.remove(&network.id);
        if was_active && state.is_ready {
            kernel_peers::sync_peers(cx, &mut members)?;
        }
        Ok(())
    }

    /// Removes the tunnel if nothing needs it, and returns whether it did.
    fn remove_if_unused(&self, cx: &Context, state: &mut TunnelState) -> Result<bool, Error> {
        if !is_unused(cx) {
            return Ok(false);
        }

        state.key = None;
        state.is_ready = false;
        self.members.lock().forget_tunnel();

        let failed = Error::kernel("remove", "the WireGuard tunnel");
        cx.kernel.stop_wireguard_go(&link_name(cx)?).map_err(&failed)?;
        cx.kernel.remove_namespace(&namespaces::transit_path(cx)).map_err(&failed)?;
        Ok(true)
    }

    /// Removes an unused tunnel. If no encrypted overlay is left other than `removed`, also deletes the key and the
    /// record.
    ///
    /// Until then they are kept, so that the host can rejoin its peers during a store outage.
    pub(super) fn clean_up(&self, cx: &Context, removed: Option<&NetworkId>) -> Result<(), Error> {
        let mut state = self.tunnel.lock();
        self.remove_if_unused(cx, &mut state)?;

        let is_needed = cx
            .registry
            .lock()
            .networks
            .values()
            .any(|network| network.settings.encrypted && Some(&network.id) != removed);
        if is_needed || may_have_unknown_users(cx) {
            return Ok(());
        }

        HostKey::delete(cx)?;
        self.unpublish(cx)
    }
}

fn converge_link(cx: &Context) -> Result<WireguardLink, Error> {
    let failed = Error::kernel("create", "the WireGuard tunnel");
    let path = namespaces::transit_path(cx);
    let namespace = SandboxPath { id: cx.kernel.create_namespace(&path, false).map_err(&failed)?, path };
    cx.kernel.watch_overlay(&namespace).map_err(&failed)?;

    let (link, ops) = link_drift(cx, namespace)?;
    if !ops.is_empty() {
        let applied = cx.kernel.apply(&Netns::Overlay(link.namespace.clone()), TAG, &ops);
        applied.map_err(|error| explain(cx, error, &failed))?;
        if link.userspace {
            tracing::warn!("{USERSPACE_WARNING}");
        }
    }
    Ok(link)
}

/// Returns the key in use, or else the saved one, or else a new one.
fn choose_key(cx: &Context, current: Option<HostKey>, device: &Device) -> Result<HostKey, Error> {
    let known = if current.is_some() { current } else { HostKey::load(cx)? };
    let Some(mut key) = known else {
        let key = HostKey::generate(cx)?;
        key.save(cx)?;
        return Ok(key);
    };

    if !key.is_reused && device.private_key.is_none() {
        key.is_reused = true;
        // The mark only brings the next rotation forward, so a full disk must not keep containers from starting.
        if let Err(error) = key.save(cx) {
            tracing::warn!(%error, "failed to record that the WireGuard key is due for replacement");
        }
    }
    Ok(key)
}

/// Replaces the kernel errors that the user can fix with ones that say how.
fn explain(cx: &Context, error: kernel::Error, otherwise: impl FnOnce(kernel::Error) -> Error) -> Error {
    let port = cx.config.wireguard.port;
    match error.cause() {
        kernel::Error::NoIpv6 { .. } => Error::Conflict(
            ErrorCode::Unsupported,
            "encrypted overlays use IPv6 inside their tunnel; hint: remove ipv6.disable=1 from the kernel command line"
                .into(),
        ),
        cause if cause.is_address_in_use() => Error::Conflict(
            ErrorCode::PortInUse,
            format!("WireGuard port {port}/udp is already in use; hint: set `wireguard_port` in trunkline.toml"),
        ),
        _ => otherwise(error),
    }
}

fn is_used(cx: &Context, network: &NetworkId) -> bool {
    cx.registry.lock().is_on(network)
}

/// Returns the encrypted overlays that this host is on.
fn used_networks(cx: &Context) -> Vec<NetworkId> {
    let registry = cx.registry.lock();
    let encrypted = registry.networks.values().filter(|network| network.settings.encrypted);
    encrypted.map(|network| network.id.clone()).filter(|id| registry.is_on(id)).collect()
}

/// Returns whether containers that are missing from the registry may be using the tunnel.
fn may_have_unknown_users(cx: &Context) -> bool {
    let registry = cx.registry.lock();
    registry.sync.first_pending() || !registry.orphans.vnis().is_empty()
}

/// Returns whether the transit namespace exists although nothing needs it.
pub(super) fn is_unused(cx: &Context) -> bool {
    transit_namespace(cx).is_some() && used_networks(cx).is_empty() && !may_have_unknown_users(cx)
}
