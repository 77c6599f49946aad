//! Finds another machine that uses the MAC address of one of this host's containers.
//!
//! On a DHCP network, a container's MAC address derives from the host's ID. Another machine can therefore have it only
//! if one of the two hosts is a copy of the other, such as a cloned VM or a backup that was restored beside the
//! original. A disk that has moved to new hardware looks the same from the inside, so only an answer on the LAN counts.
//!
//! Even an answer is weak evidence, because some switches and access points answer from their ARP cache, with the
//! container's own MAC address. A *sighting* therefore only leads to a report, and keeps leases from being released.
//! [`super::origin`] has the conditions under which containers do not start.

use std::net::IpAddr;
use std::time::Duration;

use kernel::{LanInterface, LanProber};
use model::{Driver, MacAddr, MacvlanMode, Network, NetworkId};
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::interfaces::lan;
use crate::managers::probe::ProbeManager;
use crate::managers::probe::lan_listener::{REPLY_WAIT, Replies};
use crate::registry::index::Key;

/// The number of probes that a machine must all answer to count as a twin, or all ignore to count as gone.
const CONFIRM_ATTEMPTS: usize = 3;
/// How long the kernel may take to delete the interfaces of a container that has stopped.
const DELETION_TIME: Duration = Duration::from_secs(1);

/// A container whose MAC address another machine uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DuplicateMac {
    /// The container's network.
    pub network: NetworkId,
    /// The container's name.
    pub container: String,
    /// The IP address at which the other machine answers.
    pub address: IpAddr,
    /// The MAC address that both have.
    pub mac: MacAddr,
}

impl ProbeManager {
    /// Records that another machine has answered for a running container.
    pub(super) fn record_sighting(&self, duplicate: DuplicateMac) {
        self.sightings.lock().insert(duplicate.mac, duplicate);
    }

    /// Returns whether another machine may use the MAC address of any container.
    pub(crate) fn has_duplicates(&self, cx: &Context) -> bool {
        let has_sightings = !self.sightings.lock().is_empty();
        has_sightings || self.proof_of_copy(cx).is_some()
    }

    /// Probes the known duplicates again, and returns those that answer. Forgets the other sightings.
    pub(crate) fn confirm_duplicates(&self, cx: &Context) -> Vec<DuplicateMac> {
        let mut known = self.sightings.lock().clone();
        known.extend(self.origin.lock().refusals.clone());

        let mut confirmed = Vec::new();
        for duplicate in known.into_values() {
            let network = cx.registry.lock().networks.get(&duplicate.network).cloned();
            let answers = |network: Network| {
                (0..CONFIRM_ATTEMPTS).any(|_| is_used_elsewhere(cx, &network, duplicate.address, duplicate.mac))
            };
            if network.is_some_and(answers) {
                confirmed.push(duplicate);
            } else {
                self.sightings.lock().remove(&duplicate.mac);
            }
        }
        confirmed
    }
}

/// Returns whether another machine answers each of several probes for `address` with the MAC address `mac`. A single
/// reply may be stale or forged.
pub(crate) fn has_twin(cx: &Context, network: &Network, address: IpAddr, mac: MacAddr) -> bool {
    (0..CONFIRM_ATTEMPTS).all(|_| is_used_elsewhere(cx, network, address, mac))
}

/// Returns the hint for a container whose MAC address and IP address another machine seems to have too.
pub(crate) fn duplicate_mac_hint(network: &Network) -> String {
    format!(
        "if that is only a switch or an access point that answers from its ARP cache, run `trunkline network update -o \
         probe=false {}`; otherwise stop one of the two containers, or give it another address",
        network.name
    )
}

/// Returns whether another machine on the LAN of `network` answers for `address` with the MAC address `mac`.
pub(crate) fn is_used_elsewhere(cx: &Context, network: &Network, address: IpAddr, mac: MacAddr) -> bool {
    let Some(prober) = open_on_parent(cx, network) else { return false };
    let answers = || answers(&*prober, &[address]).contains(&(address, mac));
    if !answers() {
        return false;
    }
    if !prober.is_reflected() {
        return true;
    }

    // The probe has also reached this host's own containers, so the answer may be from one that is running, or from one
    // that has just stopped.
    if cx.registry.lock().endpoints.with(Key::Mac(mac)).next().is_some() {
        return false;
    }
    prober.wait(DELETION_TIME);
    prober.take_claims();
    answers()
}

/// Returns the answers for the `addresses` of running endpoints that cannot have come from those endpoints.
pub(super) fn answers_of_other_machines(cx: &Context, network: &Network, addresses: &[IpAddr]) -> Replies {
    // In the other modes, local endpoints can reach each other only through a switch that reflects frames.
    if network.settings.driver != (Driver::Macvlan { mode: MacvlanMode::Bridge }) {
        return Replies::new();
    }
    let Some(prober) = open_on_parent(cx, network) else { return Replies::new() };

    // IPv6 probes are not among the frames that a prober receives, so an ARP probe must reveal a reflection.
    let canary = IpAddr::from([169, 254, 0, 0]);
    let needs_canary = addresses.iter().all(IpAddr::is_ipv6);
    if needs_canary {
        prober.probe(canary);
    }
    let found = answers(&*prober, addresses);
    if prober.is_reflected() { Replies::new() } else { found }
}

/// Opens a prober on the parent itself, whose frames do not reach the macvlan interfaces on that parent. Returns `None`
/// if the network has no probes, or if its containers share the parent's MAC address.
fn open_on_parent(cx: &Context, network: &Network) -> Option<Box<dyn LanProber>> {
    let interface = lan::lan_interface(cx, network).filter(|lan| lan.use_macvlan && network.settings.probe)?;
    if !lan::is_connected(cx, &interface.parent) {
        return None;
    }
    cx.kernel.probe_lan(&LanInterface { use_macvlan: false, ..interface }).ok()
}

/// Probes `addresses`, and returns the answers that are addressed to the prober.
fn answers(prober: &dyn LanProber, addresses: &[IpAddr]) -> Replies {
    let mut claims = Vec::new();
    for batch in addresses.chunks(super::lan_listener::BATCH_SIZE) {
        for address in batch {
            prober.probe(*address);
        }
        claims.extend(prober.take_claims());
    }
    prober.wait(REPLY_WAIT);
    claims.extend(prober.take_claims());

    // A reply from one local endpoint to another also arrives on the parent.
    claims.retain(|claim| !claim.for_other_host && (claim.arp_reply || claim.address.is_ipv6()));
    claims.into_iter().filter(|claim| addresses.contains(&claim.address)).map(|it| (it.address, it.mac)).collect()
}
