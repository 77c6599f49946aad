//! Tracks an overlay's remote endpoints and derives their neighbor and FDB entries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::{EndpointId, LinkName, MacAddr};

use crate::peer::{PeerEntry, PeerKey, PeerOp};

/// An endpoint on another host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The endpoint's IP addresses.
    pub addresses: Vec<IpAddr>,
    /// The endpoint's MAC address.
    pub mac: MacAddr,
    /// The underlay address of the endpoint's host.
    pub vtep: IpAddr,
    /// The store revision of the record. If two endpoints have the same address, the higher revision wins.
    pub revision: u64,
}

/// The remote endpoints of one overlay.
///
/// While a container moves between hosts, two endpoints can briefly share an IP or MAC address. Both are tracked so
/// that removing either one leaves the correct kernel entry for the other.
#[derive(Debug, Clone, Default)]
pub struct PeerTable {
    peers: BTreeMap<EndpointId, Peer>,
    by_address: BTreeMap<IpAddr, BTreeSet<(u64, EndpointId)>>,
    by_mac: BTreeMap<MacAddr, BTreeSet<(u64, EndpointId)>>,
    /// The number of peers behind each VTEP.
    by_vtep: BTreeMap<IpAddr, usize>,
}

/// The neighbor and FDB keys affected by a change.
#[derive(Default)]
struct AffectedKeys {
    addresses: BTreeSet<IpAddr>,
    macs: BTreeSet<MacAddr>,
}

impl AffectedKeys {
    fn add(&mut self, peer: &Peer) {
        self.addresses.extend(peer.addresses.iter().copied());
        self.macs.insert(peer.mac);
    }
}

impl PeerTable {
    /// Returns the number of peers.
    pub fn len(&self) -> usize {
        self.peers.len()
    }

    /// Returns whether the table has no peers.
    pub fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    /// Returns the peer with the given endpoint ID.
    pub fn get(&self, id: &EndpointId) -> Option<&Peer> {
        self.peers.get(id)
    }

    /// Iterates over the underlay addresses of the hosts that have a peer.
    pub fn vteps(&self) -> impl Iterator<Item = IpAddr> {
        self.by_vtep.keys().copied()
    }

    /// Returns the underlay address behind which `mac` is, or `None` if no peer uses it.
    pub fn vtep_of(&self, mac: MacAddr) -> Option<IpAddr> {
        self.latest(self.by_mac.get(&mac)).map(|peer| peer.vtep)
    }

    /// Adds or updates a peer and returns the operations to apply to `link`.
    pub fn put(&mut self, link: &LinkName, id: &EndpointId, peer: Peer) -> Vec<PeerOp> {
        if self.peers.get(id) == Some(&peer) {
            return Vec::new();
        }
        self.change(link, id, Some(peer))
    }

    /// Removes a peer and returns the operations to apply to `link`.
    pub fn remove(&mut self, link: &LinkName, id: &EndpointId) -> Vec<PeerOp> {
        self.change(link, id, None)
    }

    fn change(&mut self, link: &LinkName, id: &EndpointId, to: Option<Peer>) -> Vec<PeerOp> {
        let mut affected = AffectedKeys::default();
        if let Some(old) = self.peers.get(id) {
            affected.add(old);
        }
        if let Some(new) = &to {
            affected.add(new);
        }
        let before = self.effective_entries(link, &affected);

        if let Some(old) = self.peers.remove(id) {
            self.unindex(id, &old);
        }
        if let Some(new) = to {
            for address in &new.addresses {
                self.by_address.entry(*address).or_default().insert((new.revision, id.clone()));
            }
            self.by_mac.entry(new.mac).or_default().insert((new.revision, id.clone()));
            *self.by_vtep.entry(new.vtep).or_default() += 1;
            self.peers.insert(id.clone(), new);
        }

        crate::peer_delta(&self.effective_entries(link, &affected), &before)
    }

    fn unindex(&mut self, id: &EndpointId, peer: &Peer) {
        if let Some(count) = self.by_vtep.get_mut(&peer.vtep)
            && *count > 1
        {
            *count -= 1;
        } else {
            self.by_vtep.remove(&peer.vtep);
        }

        let key = (peer.revision, id.clone());
        for address in &peer.addresses {
            if let Some(holders) = self.by_address.get_mut(address) {
                holders.remove(&key);
                if holders.is_empty() {
                    self.by_address.remove(address);
                }
            }
        }

        if let Some(holders) = self.by_mac.get_mut(&peer.mac) {
            holders.remove(&key);
            if holders.is_empty() {
                self.by_mac.remove(&peer.mac);
            }
        }
    }

    fn effective_entries(&self, link: &LinkName, keys: &AffectedKeys) -> BTreeSet<PeerEntry> {
        let neighbors = keys.addresses.iter().filter_map(|a| self.neighbor(link, *a));
        neighbors.chain(keys.macs.iter().filter_map(|m| self.fdb(link, *m))).collect()
    }

    fn latest(&self, holders: Option<&BTreeSet<(u64, EndpointId)>>) -> Option<&Peer> {
        let (_, id) = holders?.last()?;
        self.peers.get(id)
    }

    /// Returns the neighbor entry for `address`, or `None` if no peer uses it.
    pub fn neighbor(&self, link: &LinkName, address: IpAddr) -> Option<PeerEntry> {
        let peer = self.latest(self.by_address.get(&address))?;
        Some(PeerEntry::Neighbor { link: link.clone(), address, mac: peer.mac })
    }

    /// Returns the FDB entry for `mac`, or `None` if no peer uses it.
    pub fn fdb(&self, link: &LinkName, mac: MacAddr) -> Option<PeerEntry> {
        let peer = self.latest(self.by_mac.get(&mac))?;
        Some(PeerEntry::Fdb { link: link.clone(), mac, vtep: peer.vtep })
    }

    /// Returns the desired entry for `key`, or `None` if no peer matches.
    pub fn entry(&self, key: &PeerKey) -> Option<PeerEntry> {
        match key {
            PeerKey::Neighbor { link, address } => self.neighbor(link, *address),
            PeerKey::Fdb { link, mac } => self.fdb(link, *mac),
        }
    }

    /// Returns all desired neighbor and FDB entries for `link`.
    pub fn entries(&self, link: &LinkName) -> BTreeSet<PeerEntry> {
        let neighbors = self.by_address.keys().filter_map(|a| self.neighbor(link, *a));
        neighbors.chain(self.by_mac.keys().filter_map(|m| self.fdb(link, *m))).collect()
    }

    /// Iterates over the peers in order of endpoint ID.
    pub fn iter(&self) -> impl Iterator<Item = (&EndpointId, &Peer)> {
        self.peers.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> EndpointId {
        EndpointId::from_entropy([n; 32])
    }

    fn link() -> LinkName {
        "vxlan0".parse().unwrap()
    }

    fn peer(address: u8, vtep: u8, revision: u64) -> Peer {
        let address: IpAddr = [10, 0, 0, address].into();
        let IpAddr::V4(v4) = address else { unreachable!() };
        Peer { addresses: vec![address], mac: MacAddr::from_ipv4(v4), vtep: [192, 168, 0, vtep].into(), revision }
    }

    #[test]
    fn put_and_remove_are_idempotent() {
        let mut table = PeerTable::default();
        assert_eq!(table.put(&link(), &id(1), peer(2, 1, 5)).len(), 2);
        assert_eq!(table.put(&link(), &id(1), peer(2, 1, 5)), []);
        assert_eq!(table.entries(&link()).len(), 2);
        let ops = table.remove(&link(), &id(1));
        assert!(ops.len() == 2);
        assert!(ops.iter().all(|op| matches!(op, PeerOp::Delete(_))));
        assert!(table.is_empty());
        assert!(table.entries(&link()).is_empty());
        assert!(table.by_mac.is_empty());
        assert_eq!(table.remove(&link(), &id(1)), []);
    }

    #[test]
    fn host_is_listed_until_its_last_peer_leaves() {
        let mut table = PeerTable::default();
        let host = |last| IpAddr::from([192, 168, 0, last]);
        table.put(&link(), &id(1), peer(2, 1, 5));
        table.put(&link(), &id(2), peer(3, 1, 5));
        table.put(&link(), &id(1), peer(2, 9, 6));
        assert_eq!(Vec::from_iter(table.vteps()), [host(1), host(9)]);
        table.remove(&link(), &id(2));
        assert_eq!(Vec::from_iter(table.vteps()), [host(9)]);
    }

    /// When an address moves between hosts, updates for the old and new endpoints can arrive in either order.
    #[test]
    fn highest_revision_wins_regardless_of_update_order() {
        let fdb = |table: &PeerTable| table.fdb(&link(), MacAddr::from_ipv4([10, 0, 0, 2].into()));
        let mut table = PeerTable::default();
        table.put(&link(), &id(1), peer(2, 1, 5));
        let moved = table.put(&link(), &id(2), peer(2, 9, 6));
        assert!(
            matches!(&moved[..], [PeerOp::Put(PeerEntry::Fdb { vtep, .. })] if *vtep == IpAddr::from([192, 168, 0, 9]))
        );
        assert_eq!(table.remove(&link(), &id(1)), []);
        let mut late = PeerTable::default();
        late.put(&link(), &id(2), peer(2, 9, 6));
        assert_eq!(late.put(&link(), &id(1), peer(2, 1, 5)), []);
        assert_eq!(late.remove(&link(), &id(1)), []);
        assert_eq!(fdb(&table), fdb(&late));
    }

    #[test]
    fn removing_newer_peer_restores_older_entry() {
        let mut table = PeerTable::default();
        table.put(&link(), &id(1), peer(2, 1, 5));
        table.put(&link(), &id(2), peer(2, 9, 6));
        let ops = table.remove(&link(), &id(2));
        assert!(
            matches!(&ops[..], [PeerOp::Put(PeerEntry::Fdb { vtep, .. })] if *vtep == IpAddr::from([192, 168, 0, 1]))
        );
    }
}
