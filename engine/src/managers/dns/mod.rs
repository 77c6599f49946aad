//! Connects the DNS server to networks, streams endpoint records to it, and decides each container's DNS settings.

pub(crate) mod check;
mod hooks;
pub(crate) mod link;
pub(crate) mod names;
mod records;
pub(crate) mod resolver;
pub(crate) mod subscriber;

use model::{EndpointId, Lease, Network};
use parking_lot::{Condvar, Mutex};
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest time for which an attach waits for the DNS server.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Time within which a running DNS server connects to a daemon that has just started.
const RECONNECT_TIME: Duration = Duration::from_millis(500);

/// Provides the DHCP leases of local endpoints. The methods are called under the registry lock.
pub(crate) trait Leases: Send + Sync {
    fn lease_of(&self, endpoint: &EndpointId) -> Option<Lease>;

    /// Returns the address from the endpoint's DHCPv6 lease.
    fn address6_of(&self, endpoint: &EndpointId) -> Option<Ipv6Addr>;
}

/// Owns the DNS server's interfaces and tracks which records the server has.
pub(crate) struct DnsManager {
    leases: Arc<dyn Leases>,
    subscribers: Mutex<Subscribers>,
    /// Notified when a subscriber confirms updates or disconnects.
    progressed: Condvar,
}

struct Subscribers {
    count: usize,
    /// When the latest subscriber disconnected, or when the daemon started.
    last_seen: Instant,
    /// The position in the change feed up to which a DNS server has applied all updates.
    confirmed: u64,
}

impl DnsManager {
    pub(crate) fn new(leases: Arc<dyn Leases>) -> Self {
        let subscribers = Mutex::new(Subscribers { count: 0, last_seen: Instant::now(), confirmed: 0 });
        Self { leases, subscribers, progressed: Condvar::new() }
    }

    /// Returns whether there has been no subscriber for longer than `duration`.
    fn is_unsubscribed_for(&self, duration: Duration) -> bool {
        let subscribers = self.subscribers.lock();
        subscribers.count == 0 && subscribers.last_seen.elapsed() > duration
    }

    /// Waits until the DNS server has applied the changes up to `position`. Gives up if it is stopped or stuck.
    fn await_confirmation(&self, position: u64) {
        let deadline = Instant::now() + CONFIRM_TIMEOUT;
        let mut subscribers = self.subscribers.lock();
        while subscribers.confirmed < position {
            let until = if subscribers.count > 0 { deadline } else { subscribers.last_seen + RECONNECT_TIME };
            if Instant::now() >= until.min(deadline) {
                return;
            }
            self.progressed.wait_until(&mut subscribers, until.min(deadline));
        }
    }
}

/// Returns whether a network has no egress, in which case its queries must not leave the host.
fn is_internal(network: &Network) -> bool {
    network.settings.internal || network.has_own_dummy()
}
