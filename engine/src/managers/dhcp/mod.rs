//! Obtains and renews DHCP and DHCPv6 leases for endpoints, and tracks their autoconfigured IPv6 addresses.

pub(crate) mod acquire;
pub(crate) mod advance;
mod client;
mod confine;
mod confirmation;
mod copies;
mod hooks;
mod hostname;
mod identity;
mod ipv6_autoconf;
mod kept;
mod lan_settings;
mod learned;
pub(crate) mod lease;
mod lease6;
pub(crate) mod lease_keys;
mod release;
mod renewal;
mod renewal_request;
mod renumber;
mod request;
mod resume;
mod routes;
pub(crate) mod saved_leases;
pub(crate) mod server_check;
pub(crate) mod static_address;
pub(crate) mod subnet;
mod unused_subnets;
mod watched_lan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use model::{Endpoint, EndpointId, MacAddr, NetworkId, Timestamp};
use parking_lot::Mutex;

use crate::managers::board::Board;
use crate::managers::dhcp::hostname::LocalNames;
use crate::managers::dhcp::lan_settings::LanSettings;
use crate::managers::dhcp::lease::{Advance, HeldLease};
use crate::managers::dhcp::lease6::HeldLease6;
use crate::managers::dhcp::watched_lan::WatchedLan;
use crate::managers::host_access::HostAccessManager;
use crate::managers::probe::ProbeManager;
use crate::registry::Registry;

/// Owns the leases of local endpoints, which are stored under `lease/` and `lease6/`. Those of containers that are
/// not running belong to the ledger.
pub(crate) struct DhcpManager {
    probe: Arc<ProbeManager>,
    board: Arc<Board>,
    host_access: Arc<HostAccessManager>,
    /// When this daemon started. An older lease may have come with a copy of another host's disk.
    started: Timestamp,
    endpoints: Mutex<BTreeMap<EndpointId, DynamicAddresses>>,
    /// The client identifiers of the attaches that are in progress, by their future endpoints. No lease of theirs is
    /// released, and the lock is held while a release is sent, so that it cannot overtake their requests.
    starting: Mutex<BTreeMap<EndpointId, MacAddr>>,
    /// The addresses that await their endpoints, by Docker's network ID.
    advances: Mutex<BTreeMap<String, Advance>>,
    /// The longest time that a client has waited for each network's server since it last responded.
    silence: Mutex<BTreeMap<NetworkId, Duration>>,
    /// What each network's LAN looked like last.
    lans: Mutex<BTreeMap<NetworkId, WatchedLan>>,
    /// The settings for each network's static addresses, or `None` if no server responded to a request for them.
    lan_settings: Mutex<BTreeMap<NetworkId, Option<LanSettings>>>,
    /// The networks whose settings differ from a recent lease, so that the next server check asks for an offer.
    doubted_settings: Mutex<BTreeSet<NetworkId>>,
    /// The key of one claim in each learned subnet, which proves cheaply that the subnet is still in use.
    subnet_claims: Mutex<BTreeMap<(NetworkId, IpNet), String>>,
    /// When the renewal thread began its latest pass, on the monotonic and on the system clock.
    last_pass: Mutex<Option<(Instant, Timestamp)>>,
    /// When the DHCPv6 thread last read the interfaces of all endpoints.
    last_full_pass6: Mutex<Option<Timestamp>>,
    /// Keeps an older reading of an interface from replacing a newer one. Taken after object locks, before all others.
    observing: Mutex<()>,
}

#[derive(Default)]
struct DynamicAddresses {
    names: LocalNames,
    lease: Option<HeldLease>,
    lease6: Option<HeldLease6>,
}

impl DhcpManager {
    pub(crate) fn new(
        probe: Arc<ProbeManager>,
        board: Arc<Board>,
        host_access: Arc<HostAccessManager>,
        started: Timestamp,
    ) -> Self {
        Self {
            probe,
            board,
            host_access,
            started,
            endpoints: Mutex::default(),
            starting: Mutex::default(),
            advances: Mutex::default(),
            silence: Mutex::default(),
            lans: Mutex::default(),
            lan_settings: Mutex::default(),
            doubted_settings: Mutex::default(),
            subnet_claims: Mutex::default(),
            last_pass: Mutex::default(),
            last_full_pass6: Mutex::default(),
            observing: Mutex::default(),
        }
    }

    /// Returns the client identifiers of the leases that local endpoints hold or are about to get.
    fn client_ids(&self) -> BTreeSet<MacAddr> {
        self.client_ids_with(&self.starting.lock())
    }

    /// Like [`Self::client_ids`], for a caller that has locked `starting`.
    fn client_ids_with(&self, starting: &BTreeMap<EndpointId, MacAddr>) -> BTreeSet<MacAddr> {
        let mut ids: BTreeSet<MacAddr> = starting.values().copied().collect();
        for addresses in self.endpoints.lock().values() {
            if let Some(held) = &addresses.lease {
                ids.insert(held.lease.client.id);
            }
        }
        ids
    }

    /// Returns the renewal time (T1) and the expiry of an endpoint's leases. Both are `None` for an infinite lease.
    pub(crate) fn lease_times(&self, id: &EndpointId) -> Vec<(Option<Timestamp>, Option<Timestamp>)> {
        let mut times = Vec::new();
        if let Some(HeldLease { lease, .. }) = self.lease(id) {
            times.push((lease.renew_at(), lease.expires_at()));
        }
        if let Some(HeldLease6 { lease, .. }) = self.lease6(id) {
            let renew_at = Timestamp(lease.since.0.saturating_add(u64::from(lease.renew_after) * 1000));
            times.push((Some(renew_at), Some(lease.expires_at())));
        }
        times
    }

    /// Returns whether no endpoint has a dynamic address.
    fn is_idle(&self) -> bool {
        self.endpoints.lock().is_empty()
    }

    fn silence(&self, network: &NetworkId) -> Duration {
        self.silence.lock().get(network).copied().unwrap_or_default()
    }

    /// Records that a client has waited for `time` without a response from the network's server.
    fn extend_silence(&self, network: &NetworkId, time: Duration) {
        let mut silence = self.silence.lock();
        let known = silence.entry(network.clone()).or_default();
        *known = time.max(*known);
    }

    fn lease(&self, id: &EndpointId) -> Option<HeldLease> {
        self.endpoints.lock().get(id)?.lease.clone()
    }

    fn set_lease(&self, id: &EndpointId, lease: HeldLease) {
        self.endpoints.lock().entry(id.clone()).or_default().lease = Some(lease);
    }

    fn lease6(&self, id: &EndpointId) -> Option<HeldLease6> {
        self.endpoints.lock().get(id)?.lease6.clone()
    }

    fn set_lease6(&self, id: &EndpointId, lease: HeldLease6) {
        self.endpoints.lock().entry(id.clone()).or_default().lease6 = Some(lease);
    }

    /// Returns the registered endpoints that have an IPv4 lease for which `filter` returns `true`.
    fn leased<'a>(
        &self,
        registry: &'a Registry,
        filter: impl Fn(&HeldLease) -> bool,
    ) -> Vec<(&'a Endpoint, HeldLease)> {
        let mut leased = Vec::new();
        for (id, addresses) in &*self.endpoints.lock() {
            if let Some(held) = &addresses.lease
                && filter(held)
                && let Some(endpoint) = registry.endpoints.get(id)
            {
                leased.push((endpoint, held.clone()));
            }
        }
        leased
    }

    /// Returns the time of the next DHCPv6 renewal.
    fn next_lease6(&self) -> Option<Timestamp> {
        self.endpoints.lock().values().filter_map(|held| Some(held.lease6.as_ref()?.next)).min()
    }
}
