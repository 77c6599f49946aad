//! Attaches the host itself to the overlays that have `host_access`, whether or not it has endpoints on them.
//!
//! A host is on such an overlay exactly while it has addresses there, which [`HostAccessManager`] stores. The overlay,
//! WireGuard and egress managers read them from the registry. This manager decides whether to take addresses, and owns
//! the host's interfaces and their firewall rules.

mod firewall;
mod hooks;
mod host_link;
pub(crate) mod participation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use model::NetworkId;
use parking_lot::Mutex;
use plan::nft::host_access::AccessRules;

use crate::managers::egress::EgressManager;
use crate::managers::host_access::HostAccessManager;
use crate::managers::overlay::OverlayManager;
use crate::managers::wireguard::WireguardManager;

/// Owns the host's interfaces on overlays, and their firewall rules.
pub(crate) struct OverlayAccessManager {
    addresses: Arc<HostAccessManager>,
    egress: Arc<EgressManager>,
    wireguard: Arc<WireguardManager>,
    overlay: Arc<OverlayManager>,
    /// The overlays whose host access the egress rules reflect. Held while the host joins or leaves an overlay, and
    /// taken after a network's lock but before all other object locks.
    joined: Mutex<BTreeSet<NetworkId>>,
    /// Held while the rules are computed and installed. Taken before the registry lock.
    rules: Mutex<Option<AccessRules>>,
    /// Why the latest attempt to join each overlay failed.
    failures: Mutex<BTreeMap<NetworkId, String>>,
    /// Whether the store may have gained an overlay, or lost one of this host's records.
    is_outdated: AtomicBool,
    /// Whether the startup recovery has begun. Until then, interrupted operations may not be rolled back yet.
    is_recovered: AtomicBool,
}

impl OverlayAccessManager {
    pub(crate) fn new(
        addresses: &Arc<HostAccessManager>,
        egress: &Arc<EgressManager>,
        wireguard: &Arc<WireguardManager>,
        overlay: &Arc<OverlayManager>,
    ) -> Self {
        Self {
            addresses: Arc::clone(addresses),
            egress: Arc::clone(egress),
            wireguard: Arc::clone(wireguard),
            overlay: Arc::clone(overlay),
            joined: Mutex::default(),
            rules: Mutex::default(),
            failures: Mutex::default(),
            is_outdated: AtomicBool::default(),
            is_recovered: AtomicBool::default(),
        }
    }
}
