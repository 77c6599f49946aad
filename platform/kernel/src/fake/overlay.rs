//! Overlay support in the fake kernel: namespaces, bridges, VXLAN devices, veth pairs, and neighbor and FDB entries.

use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;
use model::{LinkName, NamespaceId};
use plan::{Link, LinkKind, LinkNameSpec, ObservedKind, ObservedPort, PeerEntry, PeerKey, PeerOp, Port, VethPeer};

use super::network::{self, FakeLink, Network};
use super::rules::Rejection;
use super::{FakeKernel, HOST, State, namespace_id, rules};
use crate::{Error, KernelEvent, MissTarget, RouteTo, SandboxPath, describe};

/// Returns the VXLAN device that `key` belongs to.
pub(super) fn link_of(key: &PeerKey) -> &LinkName {
    match key {
        PeerKey::Neighbor { link, .. } | PeerKey::Fdb { link, .. } => link,
    }
}

fn is_ipv6(vxlan: &plan::Vxlan) -> bool {
    vxlan.local.or(vxlan.remote).is_some_and(|address| address.is_ipv6())
}

impl FakeKernel {
    /// Simulates another process adding or changing an entry. Does nothing if the namespace does not exist.
    pub fn put_peer_entry(&self, overlay: &NamespaceId, entry: PeerEntry) {
        self.state().put_entry(overlay.inode, entry);
    }

    /// Simulates another process deleting an entry.
    pub fn remove_peer_entry(&self, overlay: &NamespaceId, key: &PeerKey) {
        self.state().delete_entry(overlay.inode, key);
    }

    /// Emits a VXLAN miss event if the link exists and its overlay is watched.
    pub fn miss(&self, overlay: &NamespaceId, link: &LinkName, target: MissTarget) {
        let state = self.state();
        let device = state.networks.get(&overlay.inode).and_then(|network| network.named(link.as_str()));
        if device.is_some() && state.watched_overlays.contains(&overlay.inode) {
            state.publish(&KernelEvent::Miss { namespace: overlay.clone(), link: link.clone(), target });
        }
    }

    /// Overrides the result of [`crate::Kernel::route_to`] for `address`.
    pub fn set_route_to(&self, address: IpAddr, route: RouteTo) {
        self.state().routes.insert(address, route);
    }

    /// Sets whether `address` replies to [`crate::Kernel::probe`]. By default, no address replies.
    pub fn set_answering(&self, address: IpAddr, answers: bool) {
        let mut state = self.state();
        if answers {
            state.answering.insert(address);
        } else {
            state.answering.remove(&address);
        }
    }

    /// Simulates foreign firewall rules that block forwarding, one per message, and emits `RulesChanged`.
    pub fn block_forwarding(&self, messages: &[&str]) {
        let mut state = self.state();
        state.refused = messages.iter().map(|message| (*message).to_owned()).collect();
        state.publish(&KernelEvent::RulesChanged);
    }
}

impl State {
    pub(super) fn create_namespace(&mut self, path: &Path) -> Result<NamespaceId, Error> {
        if let Some(key) = self.paths.get(path) {
            return Ok(namespace_id(*key));
        }

        let key = self.next_namespace;
        self.next_namespace += 1;
        let mut network = Network::fresh();
        for lo in network.links.values_mut() {
            lo.info.up = true;
            lo.info.carrier = true;
        }

        self.networks.insert(key, network);
        self.paths.insert(path.to_owned(), key);
        self.counts.namespaces_added += 1;
        Ok(namespace_id(key))
    }

    /// Selects the host route with the longest matching prefix, and then the lowest metric.
    pub(super) fn route_to(&self, address: IpAddr) -> Option<RouteTo> {
        if let Some(route) = self.routes.get(&address) {
            return Some(route.clone());
        }

        let own = self.host().find(|link| link.addresses.iter().any(|assigned| assigned.addr() == address));
        let all = self.host().flat_map(|link| link.all_routes().map(move |route| (link, route)));
        let found = all.filter(|(_, route)| route.destination.contains(&address));
        let best = found.max_by_key(|(_, route)| {
            (route.destination.prefix_len(), std::cmp::Reverse(route.metric.unwrap_or_default()))
        });

        let (link, via) = if let Some(link) = own {
            (link, None)
        } else {
            let (link, route) = best?;
            (link, route.via)
        };
        let source = link.addresses.iter().map(IpNet::addr).find(|source| source.is_ipv4() == address.is_ipv4());
        let info = &link.info;
        let is_local = own.is_some();
        Some(RouteTo { link: info.index, name: info.name.clone(), via, source, mtu: info.mtu, is_local })
    }

    /// Rejects a VXLAN device with the same VNI, port, address family and lower link as an existing one. The kernel
    /// checks this in the UDP socket's namespace, not the device's (vxlan_core.c, `vxlan_vni_in_use`).
    pub(super) fn check_vxlan(&self, link: &Link, lower: Option<u32>) -> Result<(), Rejection> {
        let LinkKind::Vxlan(desired) = &link.kind else { return Ok(()) };
        for other in self.networks.values().flat_map(|network| network.links.values()) {
            if let ObservedKind::Vxlan(vxlan) = &other.info.kind
                && vxlan.vni == desired.vni
                && vxlan.port == desired.port
                && is_ipv6(vxlan) == is_ipv6(desired)
                && other.lower == lower
            {
                return Err((libc::EEXIST, Some("A VXLAN device with the specified VNI already exists")));
            }
        }
        Ok(())
    }

    /// Validates a veth's peer and returns its namespace key and configuration. Returns `None` if `link` has no peer.
    pub(super) fn check_pair(
        &self,
        link: &Link,
        refused: &impl Fn(Rejection) -> Error,
    ) -> Result<Option<(u64, VethPeer)>, Error> {
        let LinkKind::Veth(Some(peer)) = &link.kind else { return Ok(None) };
        let peer_namespace = match &peer.netns {
            Some((path, id)) => self.sandbox(&SandboxPath { path: path.clone(), id: id.clone() })?,
            None => HOST,
        };

        if let LinkNameSpec::Exact(name) = &peer.name
            && let Some(network) = self.networks.get(&peer_namespace)
            && network.named(name.as_str()).is_some()
        {
            return Err(refused(rules::bare(libc::EEXIST)));
        }
        Ok(Some((peer_namespace, peer.clone())))
    }

    /// Creates the peer of the existing veth `first`.
    pub(super) fn add_peer(&mut self, first: (u64, u32), peer_namespace: u64, peer: VethPeer, mtu: u32) {
        let mac = self.fresh_mac();
        let (first_namespace, first_index) = first;
        let apart = first_namespace != peer_namespace;
        let Some(network) = self.networks.get_mut(&peer_namespace) else { return };
        let name = match &peer.name {
            LinkNameSpec::Exact(name) => name.to_string(),
            LinkNameSpec::Numbered(prefix) => network.numbered(prefix),
        };

        let mut info = network::plain(network.free_index(), &name, ObservedKind::Veth, mac);
        info.mtu = mtu;
        info.group = peer.tag.0;
        info.lower = Some(first_index);
        info.lower_elsewhere = apart;
        let index = info.index;
        let mut link = FakeLink::new(info.clone(), None);
        link.peer = Some(first);
        network.links.insert(index, link);

        if let Some(network) = self.networks.get_mut(&first_namespace)
            && let Some(first_link) = network.links.get_mut(&first_index)
        {
            first_link.peer = Some((peer_namespace, index));
            first_link.info.lower = Some(index);
            first_link.info.lower_elsewhere = apart;
        }
        if peer_namespace == HOST {
            self.publish(&KernelEvent::LinkChanged(info));
        }
    }

    pub(super) fn set_port(&mut self, key: u64, index: u32, port: &Port) -> Result<(), Rejection> {
        let network = self.networks.get_mut(&key).ok_or(rules::bare(libc::ENODEV))?;
        let master = network.named_mut(port.bridge.as_str()).ok_or(rules::bare(libc::ENODEV))?;
        if master.info.kind != ObservedKind::Bridge {
            return Err(rules::bare(libc::EOPNOTSUPP));
        }

        master.had_ports = true;
        let master = master.info.index;
        if let Some(link) = network.links.get_mut(&index) {
            link.info.master = Some(master);
            link.port = Some(ObservedPort {
                blocked: false,
                isolated: port.isolated,
                learning: port.learns(),
                flood: port.floods(),
                multicast_router: Some(port.multicast_router),
                locked: Some(port.station.is_some()),
                stations: port.station.into_iter().collect(),
            });
        }

        if let Some(bridge) = network.links.get_mut(&master) {
            bridge.neighbors.retain(|known| !port.addresses.contains(&known.address));
            bridge.neighbors.extend(port.neighbors());
        }

        network.refresh_mtu(master);
        network.refresh_bridges();
        Ok(())
    }

    fn link_at(&self, (key, index): (u64, u32)) -> Option<&FakeLink> {
        self.networks.get(&key).and_then(|network| network.links.get(&index))
    }

    fn is_link_up(&self, at: (u64, u32)) -> bool {
        self.link_at(at).is_some_and(|link| link.info.up)
    }

    /// Updates carriers after a link change. A veth has carrier while both ends are up.
    pub(super) fn refresh_carriers(&mut self, key: u64, index: u32) {
        let changed = (key, index);
        if let Some(peer) = self.link_at(changed).and_then(|link| link.peer) {
            let up = self.is_link_up(changed) && self.is_link_up(peer);
            for (key, index) in [changed, peer] {
                let Some(network) = self.networks.get_mut(&key) else { continue };
                if let Some(link) = network.links.get_mut(&index) {
                    link.info.carrier = up;
                }
                network.refresh_bridges();
            }
        }

        if let Some(network) = self.networks.get_mut(&key) {
            network.refresh_bridges();
        }
    }

    pub(super) fn program(&mut self, overlay: &SandboxPath, ops: &[PeerOp]) -> Result<(), Error> {
        let key = self.sandbox(overlay)?;
        let mut result = Ok(());
        for (step, op) in ops.iter().enumerate() {
            self.counts.peer_ops += 1;
            let applied = self.apply_peer_op(key, op);
            if result.is_ok()
                && let Err((errno, extack)) = applied
            {
                let error = Error::Rejected { op: describe::peer_op(op), errno, extack: extack.map(str::to_owned) };
                result = Err(Error::Step { step, error: Box::new(error) });
            }
        }
        result
    }

    fn apply_peer_op(&mut self, key: u64, op: &PeerOp) -> Result<(), Rejection> {
        match op {
            PeerOp::Put(entry) => {
                self.check_entry(key, entry)?;
                self.put_entry(key, entry.clone());
            }
            PeerOp::Delete(entry) => {
                // An FDB deletion must also match the VTEP.
                let existing = self.networks.get(&key).and_then(|network| network.peers.get(&entry.to_key()));
                if matches!(entry, PeerEntry::Neighbor { .. }) || existing == Some(entry) {
                    self.delete_entry(key, &entry.to_key());
                }
            }
        }
        Ok(())
    }

    fn check_entry(&self, key: u64, entry: &PeerEntry) -> Result<(), Rejection> {
        let peer_key = entry.to_key();
        let link = self.networks.get(&key).and_then(|network| network.named(link_of(&peer_key).as_str()));
        let link = link.ok_or(rules::bare(libc::ENODEV))?;

        match (&link.info.kind, entry) {
            (_, PeerEntry::Neighbor { .. }) => Ok(()),
            // The address family is fixed when the device is created (vxlan_core.c, `vxlan_fdb_parse`).
            (ObservedKind::Vxlan(vxlan), PeerEntry::Fdb { vtep, .. }) => {
                if vtep.is_ipv6() == is_ipv6(vxlan) {
                    Ok(())
                } else {
                    Err(rules::bare(libc::EAFNOSUPPORT))
                }
            }
            _ => Err(rules::bare(libc::EOPNOTSUPP)),
        }
    }

    fn put_entry(&mut self, key: u64, entry: PeerEntry) {
        let Some(network) = self.networks.get_mut(&key) else { return };
        let before = network.peers.insert(entry.to_key(), entry.clone());
        // The kernel sends no notification if the entry is unchanged.
        if before.as_ref() != Some(&entry) && self.watched_overlays.contains(&key) {
            self.publish(&KernelEvent::PeerEntryChanged { namespace: namespace_id(key), entry });
        }
    }

    fn delete_entry(&mut self, key: u64, entry: &PeerKey) {
        let gone = self.networks.get_mut(&key).and_then(|network| network.peers.remove(entry));
        if gone.is_some() && self.watched_overlays.contains(&key) {
            self.publish(&KernelEvent::PeerEntryGone { namespace: namespace_id(key), key: entry.clone() });
        }
    }
}
