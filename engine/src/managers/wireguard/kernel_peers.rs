//! Keeps the WireGuard interface's peers in line with the registry. Their keys come only from the store.

use std::net::IpAddr;

use model::HostId;
use plan::wireguard::{Device, PeerConfig, address, peer_changes};
use store::EventKind;

use crate::Error;
use crate::context::Context;
use crate::interfaces::host_ip;
use crate::managers::wireguard::peer_hosts::Members;
use crate::managers::wireguard::record;
use crate::managers::wireguard::record::HostRecord;
use crate::registry::addresses::overlay_hosts;
use crate::registry::change::Change;
use crate::schema::{self, host_addresses, keys};

/// Applies one registry change to `members`. Returns whether the peers must be configured again.
pub(super) fn apply_change(cx: &Context, members: &mut Members, change: &Change) -> bool {
    match change {
        Change::RemoteEndpoint { network, id, .. } => {
            let registry = cx.registry.lock();
            let is_encrypted = registry.networks.get(network).is_some_and(|network| network.settings.encrypted);
            let membership = match registry.remote.get(id) {
                Some(endpoint) if is_encrypted && endpoint.network == *network => {
                    Some((network.clone(), endpoint.host.clone()))
                }
                None if is_encrypted => registry.announced.get(id).map(|(host, _)| (network.clone(), host.clone())),
                _ => None,
            };
            members.set_endpoint(id, membership)
        }
        Change::Record(event) if event.key.starts_with(schema::HOST_ACCESS) => {
            let Some((network, host)) = host_addresses::parse_key(&event.key) else { return false };
            let registry = cx.registry.lock();
            let is_encrypted = registry.networks.get(&network).is_some_and(|network| network.settings.encrypted);
            let is_member = is_encrypted && registry.overlay_hosts.get(&network, &host).is_some();
            let Some(id) = overlay_hosts::peer_id(&network, &host) else { return false };
            members.set_endpoint(&id, is_member.then_some((network, host)))
        }
        Change::Record(event) => {
            let Some(host) = record::host_of(&event.key) else { return false };
            let record = match &event.kind {
                EventKind::Put(value) => {
                    HostRecord::parse(&event.key, value).inspect_err(keys::log_invalid_record).ok()
                }
                EventKind::Delete => None,
            };
            members.set_record(&host, record)
        }
        Change::Resync(listing) => {
            members.records.retain(|host, _| !listing.is_missing(&record::host_key(host)));
            false
        }
        _ => false,
    }
}

/// Returns the changes that would give `device` the desired peers.
pub(super) fn peer_drift(cx: &Context, members: &Members, device: &Device) -> Vec<plan::wireguard::Change> {
    let desired =
        members.peers().iter().map(|host| (IpAddr::from(address(host)), peer_config(cx, members, host))).collect();
    peer_changes(&desired, device, cx.config.clock.now())
}

fn peer_config(cx: &Context, members: &Members, host: &HostId) -> Option<PeerConfig> {
    let HostRecord { key, endpoint } = *members.records.get(host)?;
    // A host behind another NAT can have one of this host's addresses.
    let endpoint = endpoint.filter(|endpoint| host_ip::is_valid_peer_address(cx, endpoint.ip()));
    Some(PeerConfig { key, endpoint, has_moved: members.moved.contains(host) })
}

/// Adds, updates and removes the peers that differ from the desired ones. Does nothing if there is no tunnel.
pub(super) fn sync_peers(cx: &Context, members: &mut Members) -> Result<(), Error> {
    let Some(link) = &members.link else { return Ok(()) };
    let device = cx.kernel.wireguard(link).map_err(Error::kernel("configure the peers of", &link.name))?;
    let changes = peer_drift(cx, members, &device);
    if !changes.is_empty() {
        cx.kernel.configure_wireguard(link, &changes).map_err(Error::kernel("configure the peers of", &link.name))?;
    }

    members.moved.clear();
    Ok(())
}
