//! Connects the DNS server to networks, streams endpoint records to it, and decides each container's DNS settings.

mod directory;
mod down_hosts;
pub(crate) mod findings;
mod hooks;
pub(crate) mod mdns;
pub(crate) mod names;
pub(crate) mod podman;
mod podman_api;
mod presence;
mod records;
mod redirect;
mod resolver;
mod router_names;
pub(crate) mod server_link;
pub(crate) mod subscriber;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::Ipv4Net;
use model::dns::DockerContainer;
use model::mdns::MdnsStatus;
use model::{Endpoint, EndpointId, HostId, Network};
use parking_lot::{Condvar, Mutex};

use crate::context::Context;

/// The longest time for which an attach waits for the DNS server.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Time within which a running DNS server connects to a daemon that has just started.
const RECONNECT_TIME: Duration = Duration::from_millis(500);

/// The DNS settings that a DHCP server gives to the devices in `subnet`.
pub(crate) struct LeasedDns {
    pub(crate) subnet: Ipv4Net,
    pub(crate) servers: Vec<Ipv4Addr>,
    pub(crate) search: Vec<String>,
}

/// Provides the DHCP leases of local endpoints. The methods are called under the registry lock.
pub(crate) trait Leases: Send + Sync {
    /// Returns the DNS settings in the endpoint's lease or, if it has a static address, in the LAN's latest one.
    fn dns_of(&self, endpoint: &Endpoint) -> Option<LeasedDns>;

    /// Sets the `names` that the endpoint's DHCP server may learn, the best one first. It must no longer learn those
    /// that are `contested`.
    fn set_local_names(&self, cx: &Context, endpoint: &EndpointId, names: Vec<String>, contested: Vec<String>);

    /// Returns the address from the endpoint's DHCPv6 lease.
    fn address6_of(&self, endpoint: &EndpointId) -> Option<Ipv6Addr>;
}

/// Owns the DNS server's interfaces and tracks which records the server has.
pub(crate) struct DnsManager {
    leases: Arc<dyn Leases>,
    /// See [`EngineConfig::dns_grace_period`](crate::EngineConfig::dns_grace_period).
    grace_period: Duration,
    subscribers: Mutex<Subscribers>,
    /// Notified when a subscriber confirms updates or disconnects.
    progressed: Condvar,
    /// The hosts whose endpoints are the last choice for a name.
    down_hosts: Mutex<BTreeSet<HostId>>,
    /// The only upstream servers of the endpoints that policies restrict. No other lock is taken while this is held.
    upstreams: Mutex<BTreeMap<EndpointId, Vec<RangeInclusive<IpAddr>>>>,
    /// The servers in each endpoint's lease that policies close to it. No other lock is taken while this is held.
    closed_servers: Mutex<BTreeMap<EndpointId, Vec<IpAddr>>>,
    /// Docker's containers by ID. No other lock is taken while this is held.
    directory: Mutex<BTreeMap<String, DockerContainer>>,
    /// What the connected DNS server reports about `.local` names. No other lock is taken while this is held.
    mdns: Mutex<BTreeMap<EndpointId, MdnsStatus>>,
    /// The record of the names that `trunkline expose` has given out. No other lock is taken while this is held.
    given_names: Mutex<expose::Choices>,
    /// The endpoints that Podman's API is not about to describe, or `None` if nothing asks it. No other lock is taken
    /// while this is held.
    unanswered: Mutex<Option<BTreeSet<EndpointId>>>,
    /// The endpoints whose descriptions from Podman are being applied. No other lock is taken while this is held.
    describing: Mutex<BTreeSet<EndpointId>>,
    redirects: Mutex<redirect::Redirects>,
    /// Notified when a redirect is scheduled, and at shutdown.
    scheduled: Condvar,
}

struct Subscribers {
    count: usize,
    /// Whether a DNS server has connected since boot, or is about to ([`presence`]).
    is_expected: bool,
    /// When the latest subscriber disconnected, or when one should have connected to a daemon that just started.
    last_seen: Instant,
    /// The position in the change feed up to which a DNS server has applied all updates.
    confirmed: u64,
    /// The upstream servers that the connected DNS server reports as unresponsive.
    unresponsive: Vec<SocketAddr>,
}

impl DnsManager {
    pub(crate) fn new(leases: Arc<dyn Leases>, grace_period: Duration) -> Self {
        let subscribers = Mutex::new(Subscribers {
            count: 0,
            is_expected: false,
            last_seen: Instant::now(),
            confirmed: 0,
            unresponsive: Vec::new(),
        });
        Self {
            leases,
            grace_period,
            subscribers,
            progressed: Condvar::new(),
            down_hosts: Mutex::default(),
            upstreams: Mutex::default(),
            closed_servers: Mutex::default(),
            directory: Mutex::default(),
            mdns: Mutex::default(),
            given_names: Mutex::default(),
            unanswered: Mutex::default(),
            describing: Mutex::default(),
            redirects: Mutex::default(),
            scheduled: Condvar::new(),
        }
    }

    /// Returns the hosts whose endpoints are the last choice for a name.
    pub(crate) fn down_hosts(&self) -> BTreeSet<HostId> {
        self.down_hosts.lock().clone()
    }

    /// Returns the upstream servers that are not responding, or none if no DNS server is connected.
    pub(crate) fn unresponsive_upstreams(&self) -> Vec<SocketAddr> {
        let subscribers = self.subscribers.lock();
        if subscribers.count == 0 { Vec::new() } else { subscribers.unresponsive.clone() }
    }

    /// Returns whether a DNS server is connected.
    pub(crate) fn is_connected(&self) -> bool {
        self.subscribers.lock().count > 0
    }

    /// Returns whether no DNS server is connected, or about to connect.
    fn is_stopped(&self) -> bool {
        let subscribers = self.subscribers.lock();
        subscribers.count == 0 && subscribers.last_seen.elapsed() > self.grace_period
    }

    /// Returns whether `network` should have a DNS server. If DNS is enabled only by default, that depends on whether
    /// this host runs one.
    fn is_expected_on(&self, network: &Network) -> bool {
        network.settings.dns && (self.subscribers.lock().is_expected || is_requested(network))
    }

    /// Returns whether to direct new containers on `network` to the DNS server. Unless the user asked for DNS, they
    /// keep the host's servers while it is stopped.
    fn serves(&self, network: &Network) -> bool {
        self.is_expected_on(network) && (!self.is_stopped() || is_requested(network))
    }

    /// Waits until the DNS server has applied the changes up to `position`. Gives up if it is stopped or stuck.
    pub(crate) fn await_confirmation(&self, position: u64) {
        let deadline = Instant::now() + CONFIRM_TIMEOUT;
        let mut subscribers = self.subscribers.lock();
        while subscribers.confirmed < position {
            let until =
                if subscribers.count > 0 { deadline } else { deadline.min(subscribers.last_seen + RECONNECT_TIME) };
            if Instant::now() >= until {
                return;
            }
            self.progressed.wait_until(&mut subscribers, until);
        }
    }
}

/// Returns whether DNS was enabled with an option, rather than by default.
fn is_requested(network: &Network) -> bool {
    let has_option = network.options.keys().any(|key| model::option::canonical_key(key) == "dns");
    network.settings.mdns || (network.settings.dns && has_option)
}

/// Returns whether a network has no egress, in which case its queries must not leave the host.
fn is_internal(network: &Network) -> bool {
    network.settings.internal || network.has_own_dummy()
}
