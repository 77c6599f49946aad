//! Starts a client with an unconfirmed lease when no server responds (RFC 2131 sections 3.2 and 3.7).
//!
//! Runtimes start a container only once at boot, which may be long before the router is up. Even an expired lease is
//! resumed, as dhclient does with a recorded one, because the clock is least reliable at boot.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use ipnet::Ipv4Net;
use ledger::{Holder, Rank};
use model::{Endpoint, FindingCode, Lease, MacAddr, Name, Network, Problem, Timestamp};

use crate::addresses::recall;
use crate::context::Context;
use crate::interfaces::host_ip;
use crate::managers::dhcp::lease::HeldLease;
use crate::managers::dhcp::request::Acquisition;
use crate::managers::dhcp::{DhcpManager, kept, static_address, subnet};

/// How long a client with a valid lease waits. A server that has forgotten the lease ignores the request for a second,
/// and can then spend three on checking the address.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(6);
/// The number of addresses that are probed for a client that has to start before its server.
const MAX_PRESUMED: usize = 16;

/// A DHCP server that is a container of this host, and is not running.
pub(crate) struct StoppedServer {
    pub(super) address: Ipv4Addr,
    pub(crate) name: Option<Name>,
}

/// Returns whether the server still reserves the address. A clock that is behind the lease's start cannot tell.
fn is_valid(cx: &Context, lease: &Lease) -> bool {
    lease.expires_at().is_none_or(|end| (lease.since..end).contains(&cx.config.clock.now()))
}

/// Returns how long a server must have been silent before `lease` is resumed.
///
/// If the lease may have expired, another device may have its address, and only a probe can tell. A probe finds nothing
/// while the switch port is not forwarding yet, so such a lease waits for the full `timeout`.
pub(super) fn silence_timeout(cx: &Context, lease: &Lease, timeout: Duration) -> Duration {
    if is_valid(cx, lease) { timeout.min(SHORT_TIMEOUT) } else { timeout }
}

impl DhcpManager {
    /// Returns the network's latest server, if that is a stopped container of this host.
    pub(crate) fn stopped_server(&self, cx: &Context, network: &Network) -> Option<StoppedServer> {
        let known = self.lan_settings.lock().get(&network.id).cloned().flatten();
        let registry = cx.registry.lock();
        let address = match known {
            Some(settings) => settings.server,
            None => kept::all(&registry, network).first()?.server,
        };

        let slot = kept::slot_at(&registry, network, address).filter(|slot| slot.is_idle())?;
        let last = slot.tenancies().last().filter(|last| !last.is_hint())?;
        if registry.addresses.is_remote_claim(&slot.place.key) {
            return None;
        }
        Some(StoppedServer { address, name: last.assignment.holder.container.name.clone() })
    }

    /// Forgets that the network's server was silent, if `endpoint` is its container, which is starting.
    pub(super) fn follow_server(&self, network: &Network, endpoint: &Endpoint) {
        let Some(address) = endpoint.ep_iface.addr.map(|address| address.addr()) else { return };
        if self.settings_for(&network.id, address).is_some_and(|settings| settings.server == address) {
            self.silence.lock().remove(&network.id);
        }
    }

    /// Resumes a client's previous lease, unless its address is in use or the network's settings exclude it. The
    /// renewal thread confirms it as soon as a server responds.
    pub(super) fn resume_lease(&self, acquisition: &Acquisition<'_>, lease: Lease) -> Option<HeldLease> {
        let reason = format!("no DHCP server responded, so the container uses its previous address {}", lease.address);
        self.use_unconfirmed(acquisition, lease, reason)
    }

    /// Picks an address for a new client that keeps its `server` from starting, because the server's container is
    /// queued behind it. Waiting or failing would leave the LAN without the server.
    ///
    /// An address next to a leased one is probably in the pool. The server grants it within seconds, or another one.
    pub(super) fn presume_lease(&self, acquisition: &Acquisition<'_>, server: &StoppedServer) -> Option<HeldLease> {
        let Acquisition { cx, network, .. } = *acquisition;
        // A client that requests an address must not start with another one.
        acquisition.holder.as_ref()?;

        let registry = cx.registry.lock();
        let mut known = kept::all(&registry, network);
        known.extend(self.leased(&registry, |_| true).into_iter().map(|(_, held)| held.lease));
        known.retain(|lease| lease.server == server.address);
        // Start from the median of the known leases, because the lowest and the highest address are the most likely to
        // be reservations outside the pool.
        known.sort_by_key(|lease| lease.address);
        known.dedup_by_key(|lease| lease.address);
        let model = known.get(known.len() / 2)?;

        let following = model.address.hosts().filter(|address| *address > model.address.addr());
        let is_unused = |address: &Ipv4Addr| {
            kept::slot_at(&registry, network, *address).is_none_or(|slot| slot.is_idle() && slot.rank() == Rank::Gone)
        };
        let candidates: Vec<Ipv4Addr> = following.filter(is_unused).take(MAX_PRESUMED).collect();
        drop(registry);

        for address in candidates {
            let address = Ipv4Net::new_assert(address, model.address.prefix_len());
            let since = Timestamp(acquisition.cx.config.clock.now().0.saturating_sub(1000));
            let expired = Lease { address, since, seconds: 1, ..model.clone() };
            let reason = format!("the container started before its DHCP server, which has yet to grant it {address}");
            if let Some(held) = self.use_unconfirmed(acquisition, expired, reason) {
                return Some(held);
            }
        }
        None
    }

    /// Gives `lease` to the client of `acquisition` without a server, unless it is unusable. `reason` explains that.
    fn use_unconfirmed(&self, acquisition: &Acquisition<'_>, mut lease: Lease, reason: String) -> Option<HeldLease> {
        let Acquisition { cx, network, client, .. } = *acquisition;
        let policy = subnet::lease_policy(&network.settings, &network.subnets);
        let may_learn = policy.allow_other_subnets || !network.ipv4();
        let is_allowed = may_learn || network.subnet_of(lease.address.addr().into()).is_some();
        if !is_allowed || !policy.allows_server(lease.server) {
            return None;
        }

        // If the lease's subnet was learned, it may have been removed as unused while the container was stopped.
        let network = subnet::ensure_lease_subnet(cx, network, &lease).ok()?;
        if self.find_conflict(cx, &network, &lease, acquisition.holder.as_ref(), acquisition.own_mac()).is_some() {
            return None;
        }

        lease.client = client.clone();
        lease.routes.retain(|route| !policy.ignore_routes || route.destination.prefix_len() == 0);
        lease.renew_after = 0;

        tracing::warn!(network = %network.name, "{reason}");
        let problem = (!is_valid(acquisition.cx, &lease)).then(|| Problem::new(FindingCode::DhcpLeaseExpired, reason));
        Some(HeldLease { problem, next: Some(acquisition.cx.config.clock.now()), ..HeldLease::new(lease) })
    }

    /// Describes the endpoint or device that already uses the address of `lease`, if there is one.
    ///
    /// If the lease's `holder` is given, the static addresses of other containers also count while these are stopped.
    /// A reply that carries the MAC address `own` does not count, because it may come from a switch's ARP cache.
    pub(super) fn find_conflict(
        &self,
        cx: &Context,
        network: &Network,
        lease: &Lease,
        holder: Option<&Holder>,
        own: Option<MacAddr>,
    ) -> Option<String> {
        let address = IpAddr::from(lease.address.addr());
        if let Some(owner) = holder.and_then(|holder| static_address::stopped_owner(cx, network, address, holder)) {
            return Some(owner);
        }

        // Another host may retain the address for a stopped container whose lease has ended.
        if let Err(error) = recall::recall_addresses(cx, network, &[address]) {
            return Some(error.to_string());
        }

        if cx.registry.lock().addresses.has_claim(network, address) {
            return Some(format!("address {address} is assigned to another container"));
        }

        let parent = network.parent.as_ref()?.as_str();
        if cx.registry.lock().addresses.excluded.local().any(|local| local == (parent, address)) {
            return Some(format!("address {address} is assigned to this host on {parent}"));
        }

        if network.settings.host_access && host_ip::needed_addresses(cx).contains(&address) {
            // The host depends on this address, for example as its DNS server or store. Host access would route that
            // traffic to the container, so probe for the real owner even if the network has probes turned off.
            let mut probing = network.clone();
            probing.settings.probe = true;
            let error = self.probe.ensure_unused_by_others(cx, &probing, &[address], own).err()?.to_string();
            let (reason, _hint) = model::split_hint(&error);
            return Some(reason.to_owned());
        }
        self.probe.ensure_unused_by_others(cx, network, &[address], own).err().map(|error| error.to_string())
    }
}
