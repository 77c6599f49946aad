//! Checks that an address is unused on the LAN before it is assigned to an endpoint (RFC 5227).
//!
//! An attach normally does not wait for replies, because three mechanisms protect the addresses of other devices:
//!
//! - A background thread probes the addresses that a network will allocate next.
//! - The host keeps listening, and probes an address again if a device announces it or uses it in ARP.
//! - The attach sends a final probe before creating the interface and checks for replies before returning. This finds
//!   devices that took the address silently.
//!
//! An attach waits only for an address that was not probed in advance: a static one, or the first on an idle parent.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use model::{Driver, Endpoint, ErrorCode, MacAddr, MacvlanMode, Network};

use crate::Error;
use crate::context::Context;
use crate::managers::probe::lan_listener::{LanListener, Probe, REPLY_WAIT, Replies};
use crate::managers::probe::{ProbeManager, lan_listener};
use crate::registry::addresses::excluded_addresses;

/// Minimum and maximum number of upcoming addresses to probe in advance.
const MIN_LOOKAHEAD: usize = 3;
const MAX_LOOKAHEAD: usize = 48;
/// Number of advance probes that the networks on one parent share. Each probe is a broadcast that the kernel copies to
/// every endpoint on the parent, so the total must not grow quickly with the number of networks.
const SHARED_LOOKAHEAD: usize = 4 * MAX_LOOKAHEAD;
/// Maximum number of consecutive probe rounds when upcoming addresses turn out to be in use.
const MAX_ROUNDS: usize = 64;
/// Time limit for those rounds, because a device can make each of them wait.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of rounds that run even after the time limit.
const MIN_ROUNDS: usize = 3;
/// Number of times that a static address is probed again before it counts as in use.
const STATIC_RETRIES: usize = 2;
/// Number of excluded addresses at which a network's exclusions are discarded, because a device can forge any number.
const MAX_EXCLUSIONS: usize = 4096;

impl ProbeManager {
    /// Returns how many upcoming addresses to probe in advance. On a crowded parent, that depends on the network's
    /// size.
    pub(super) fn lookahead(&self, cx: &Context, network: &Network) -> usize {
        let networks = self.existing_listener(network).map_or(1, |lan| lan.network_count().max(1));
        let endpoints = cx.registry.lock().endpoints.count_on(&network.id);
        (SHARED_LOOKAHEAD / networks).max(2 * endpoints).clamp(MIN_LOOKAHEAD, MAX_LOOKAHEAD)
    }

    /// Returns the number of probed addresses below which probing resumes. This many concurrent attaches need not wait.
    pub(super) fn low_watermark(&self, cx: &Context, network: &Network) -> usize {
        self.lookahead(cx, network) * 2 / 3
    }

    /// Schedules background probing if the network is running low on probed addresses.
    pub(crate) fn schedule_probes(&self, cx: &Context, network: &Network) {
        if excluded_addresses::probed_lan(network).is_some()
            && self.needs_probes(cx, network, self.low_watermark(cx, network))
        {
            self.listeners.queue(&network.id);
        }
    }

    /// Blocks until the next address to be allocated has been probed. Usually returns immediately.
    ///
    /// Fails if devices keep replying for every address.
    pub(crate) fn probe_next(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if self.probe_ahead(cx, network, 1) {
            return Ok(());
        }
        let problem = describe_occupied_range(network);
        Err(Error::Conflict(ErrorCode::AddressInUse, format!("network {}: {problem}", network.name)))
    }

    /// Probes the next address to be allocated, ignoring cached results. Used for addresses that get no final probe.
    pub(crate) fn reprobe_next(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        let next = upcoming(cx, network, MAX_LOOKAHEAD);
        if let Some(lan) = self.existing_listener(network) {
            lan.expire(|address| next.contains(address));
        }
        self.probe_next(cx, network)
    }

    /// Returns the subset of `addresses` that must be probed before use.
    pub(crate) fn filter_unprobed(&self, network: &Network, addresses: Vec<IpAddr>) -> Vec<IpAddr> {
        match self.existing_listener(network) {
            Some(lan) => lan.unprobed(addresses),
            None => addresses,
        }
    }

    fn needs_probes(&self, cx: &Context, network: &Network, count: usize) -> bool {
        excluded_addresses::probed_lan(network).is_some()
            && !self.filter_unprobed(network, upcoming(cx, network, count)).is_empty()
    }

    /// Probes until the next `count` addresses are known to be unused. Returns `false` if it gives up.
    pub(super) fn probe_ahead(&self, cx: &Context, network: &Network, count: usize) -> bool {
        if !self.needs_probes(cx, network, count) {
            return true;
        }
        // Watch the network first, or replies from remote endpoints would be attributed to external devices.
        if cx.records.watch_network(network).is_err() {
            return true;
        }
        let Some(lan) = self.ensure_listener(cx, network) else { return true };

        let excluded = cx.registry.lock().addresses.excluded.on(network);
        if excluded.len() >= MAX_EXCLUSIONS {
            discard_exclusions(cx, network, &lan, &excluded);
        }

        let deadline = Instant::now() + PROBE_TIMEOUT;
        for round in 0..MAX_ROUNDS {
            let _guard = lan.lock_ahead();
            if lan.unprobed(upcoming(cx, network, count)).is_empty() || cx.threads.is_stopping() {
                return true;
            }
            // A slow machine alone must not cause a failure, so the first rounds always run.
            if round >= MIN_ROUNDS && Instant::now() >= deadline {
                break;
            }

            // Further rounds mean that devices use the addresses, so skip them in large steps.
            let batch = if round == 0 { self.lookahead(cx, network).max(count) } else { MAX_LOOKAHEAD };
            let unprobed = lan.unprobed(upcoming(cx, network, batch));
            let mut replies = lan.find_owners(network, &unprobed, &[]);
            // Ignore addresses that were allocated to an endpoint during the probe.
            replies.retain(|(address, _)| !cx.registry.lock().addresses.has_claim(network, *address));
            update_exclusions(cx, network, &lan, &[], &replies);
        }
        false
    }

    /// Sends the final probe for newly allocated addresses.
    ///
    /// Blocks only for addresses that were not probed in advance, which happens with concurrent attaches, and fails if
    /// one of them is in use.
    pub(crate) fn send_final_probe(
        &self,
        cx: &Context,
        network: &Network,
        chosen: &[IpAddr],
    ) -> Result<Option<Probe>, Error> {
        let Some(lan) = self.existing_listener(network) else { return Ok(None) };
        let chosen: Vec<IpAddr> = chosen.iter().copied().filter(|address| is_allocatable(network, *address)).collect();

        lan.drain();
        let unprobed = lan.unprobed(chosen.clone());
        if !unprobed.is_empty() {
            let replies = lan.find_owners(network, &unprobed, &[]);
            fail_on_reply(cx, network, &lan, &replies)?;
        }
        Ok(Some(lan.send_final_probe(&chosen)))
    }

    /// Probes unallocated `addresses` and updates which of them are excluded from allocation.
    pub(crate) fn exclude_used_addresses(&self, cx: &Context, network: &Network, addresses: &[IpAddr]) {
        if addresses.is_empty() {
            return;
        }
        let Some(lan) = self.ensure_listener(cx, network) else { return };

        let excluded = filter_excluded(cx, network, addresses);
        let replies = lan.find_owners(network, addresses, &excluded);
        update_exclusions(cx, network, &lan, &excluded, &replies);
    }

    /// Frees the excluded addresses of devices that have left the LAN. Called when a pool is exhausted.
    pub(crate) fn free_abandoned(&self, cx: &Context, reference: &str) {
        let Ok(network) = cx.registry.lock().network(reference).cloned() else { return };
        let excluded = cx.registry.lock().addresses.excluded.on(&network);
        self.exclude_used_addresses(cx, &network, &excluded);
    }

    /// Fails if a device on the LAN uses one of the `requested` static addresses. Skips already allocated addresses.
    pub(crate) fn ensure_addresses_unused(
        &self,
        cx: &Context,
        network: &Network,
        requested: &[IpAddr],
    ) -> Result<(), Error> {
        self.ensure_unused_by_others(cx, network, requested, None)
    }

    /// Works like [`Self::ensure_addresses_unused`], but ignores the replies that carry the MAC address `own`.
    pub(crate) fn ensure_unused_by_others(
        &self,
        cx: &Context,
        network: &Network,
        requested: &[IpAddr],
        own: Option<MacAddr>,
    ) -> Result<(), Error> {
        let mut free = requested.to_vec();
        free.retain(|&address| {
            !cx.registry.lock().addresses.has_claim(network, address) && network.subnet_of(address).is_some()
        });
        if free.is_empty() {
            return Ok(());
        }
        let Some(lan) = self.ensure_listener(cx, network) else { return Ok(()) };

        let excluded = filter_excluded(cx, network, &free);
        let expected = [lan.addresses_in_use(), excluded.clone()].concat();
        let find_others = |addresses: &[IpAddr]| {
            let mut found = lan.find_owners(network, addresses, &expected);
            found.retain(|(_, mac)| Some(*mac) != own);
            found
        };
        let mut found = find_others(&free);

        // Retry, because a removed endpoint keeps replying until the kernel has finished destroying its namespace.
        for _ in 0..STATIC_RETRIES {
            let taken: Vec<IpAddr> = found.iter().map(|(address, _)| *address).collect();
            if !taken.is_empty() {
                std::thread::sleep(REPLY_WAIT);
                lan.evict(|address| taken.contains(address));
                found = find_others(&taken);
            }
        }

        if let Some((address, mac)) = found.first() {
            return Err(in_use_error(network, &lan, *address, *mac));
        }
        update_exclusions(cx, network, &lan, &excluded, &found);
        Ok(())
    }

    /// Fails if a device on the LAN uses `address`, which the network reserves and therefore never probes in advance.
    pub(crate) fn ensure_reserved_address_unused(
        &self,
        cx: &Context,
        network: &Network,
        address: IpAddr,
    ) -> Result<(), Error> {
        let Some(lan) = self.ensure_listener(cx, network) else { return Ok(()) };
        match lan.find_owners(network, &[address], &[]).first() {
            Some((address, mac)) => Err(in_use_error(network, &lan, *address, *mac)),
            None => Ok(()),
        }
    }

    /// Probes the addresses of detached local endpoints, which are reused during a store outage.
    ///
    /// Excludes any that another device has taken, and fails if one of them is in `requested`.
    pub(crate) fn probe_vacant_addresses(
        &self,
        cx: &Context,
        network: &Network,
        requested: &[IpAddr],
    ) -> Result<(), Error> {
        let vacant: Vec<(IpAddr, Option<MacAddr>)> = cx
            .registry
            .lock()
            .ledger()
            .unattached(&network.id)
            .filter(|slot| slot.is_idle() && slot.is_held)
            .map(|slot| (slot.place.address, slot.tenancies().last().and_then(|last| last.assignment.mac)))
            .collect();
        if vacant.is_empty() {
            return Ok(());
        }
        let Some(lan) = self.ensure_listener(cx, network) else { return Ok(()) };

        let addresses: Vec<IpAddr> = vacant.iter().map(|(address, _)| *address).collect();
        let excluded = filter_excluded(cx, network, &addresses);
        let mut replies = lan.find_owners(network, &addresses, &excluded);
        // Ignore replies from the detached endpoint itself, whose namespace may still exist.
        replies.retain(|(address, mac)| !vacant.contains(&(*address, Some(*mac))));
        update_exclusions(cx, network, &lan, &excluded, &replies);

        let registry = cx.registry.lock();
        for address in requested {
            if let Some(owner) = registry.addresses.excluded.device_at(network, *address) {
                let message = format!("network {}: address {address} is already in use: {owner}", network.name);
                return Err(Error::Conflict(ErrorCode::AddressInUse, message));
            }
        }
        Ok(())
    }

    /// Records that an endpoint just released its addresses, so they can be reused without waiting for a probe.
    pub(crate) fn record_released(&self, network: &Network, endpoint: &Endpoint) {
        let Some(lan) = self.existing_listener(network) else { return };
        for address in endpoint.ep_iface.addresses() {
            lan.record_released(address.addr(), endpoint.ep_iface.mac);
        }
    }
}

/// Describes a range for which other devices respond, with a hint.
pub(super) fn describe_occupied_range(network: &Network) -> String {
    format!(
        "other devices on {} respond for every IP address that was probed; hint: choose another --ip-range, or use -o \
         probe=false if the replies are forged",
        crate::registry::reference::display_or_empty(network.parent.as_ref())
    )
}

/// Returns the next `count` addresses that the network will allocate from each subnet.
pub(super) fn upcoming(cx: &Context, network: &Network, count: usize) -> Vec<IpAddr> {
    let next = cx.registry.lock().addresses.allocator.upcoming(&network.name, count).unwrap_or_default();
    next.iter().map(|claim| claim.address).filter(|address| is_allocatable(network, *address)).collect()
}

/// Makes the `excluded` addresses allocatable again. Each is probed before it is used.
pub(super) fn discard_exclusions(cx: &Context, network: &Network, lan: &LanListener, excluded: &[IpAddr]) {
    cx.registry.lock().update_external_devices(network, excluded.iter().map(|address| (*address, None)));
    lan.evict(|address| network.subnet_of(*address).is_some());
}

/// Waits for `wait`, then fails if another device replied to the final probe, and excludes its address from allocation.
///
/// `own` is the MAC address of the interface that was created after the probe was sent.
pub(crate) fn check_final_probe(
    cx: &Context,
    network: &Network,
    probe: &Probe,
    own: Option<MacAddr>,
    wait: Duration,
) -> Result<(), Error> {
    // The new interface may send announcements, but it receives the probe only if a VEPA switch reflects it. Otherwise,
    // a reply from its MAC address comes from a container on another host that derived the same MAC from the same IP.
    let reflected = network.settings.driver == Driver::Macvlan { mode: MacvlanMode::Vepa };
    let replies: Replies = probe
        .owners(wait)
        .into_iter()
        .filter(|sender| Some(sender.mac) != own || (sender.arp_reply && !reflected))
        .map(|sender| (sender.address, sender.mac))
        .collect();

    // On a conflict, invalidate all results: the device may have more addresses, or be a new ARP proxy.
    let result = fail_on_reply(cx, network, &probe.lan, &replies);
    if result.is_err() {
        probe.lan.expire(|_| true);
    }
    result
}

fn fail_on_reply(cx: &Context, network: &Network, lan: &LanListener, replies: &Replies) -> Result<(), Error> {
    let Some((address, mac)) = replies.first() else { return Ok(()) };
    update_exclusions(cx, network, lan, &[], replies);
    Err(in_use_error(network, lan, *address, *mac))
}

/// Excludes the addresses in `replies` from allocation, and frees the `excluded` addresses that got no reply.
fn update_exclusions(cx: &Context, network: &Network, lan: &LanListener, excluded: &[IpAddr], replies: &Replies) {
    let known: BTreeSet<&IpAddr> = excluded.iter().collect();
    let found: Vec<_> = replies.iter().filter(|(address, _)| !known.contains(address)).collect();
    if let Some((address, mac)) = found.first()
        && lan.may_log()
    {
        let count = found.len();
        tracing::info!(network = %network.name, %address, %mac, count, "skipping IP addresses in use on the LAN");
    }

    let mut devices = Vec::new();
    // Without a carrier, a missing reply proves nothing.
    if lan.has_carrier() {
        let freed = excluded.iter().filter(|address| !lan_listener::has_reply(replies, **address));
        devices.extend(freed.map(|address| (*address, None)));
    }
    for &(address, mac) in found {
        devices.push((address, Some(excluded_addresses::describe_device(&lan.interface.parent, mac))));
    }
    cx.registry.lock().update_external_devices(network, devices);
}

/// Returns the subset of `addresses` that are excluded because an external device was using them.
pub(crate) fn filter_excluded(cx: &Context, network: &Network, addresses: &[IpAddr]) -> Vec<IpAddr> {
    let registry = cx.registry.lock();
    addresses
        .iter()
        .copied()
        .filter(|address| registry.addresses.excluded.device_at(network, *address).is_some())
        .collect()
}

/// Returns whether `address` is in a subnet from which the network allocates.
fn is_allocatable(network: &Network, address: IpAddr) -> bool {
    network.subnet_of(address).is_some_and(|subnet| network.allocates_from(subnet))
}

fn in_use_error(network: &Network, lan: &LanListener, address: IpAddr, mac: MacAddr) -> Error {
    let name = &network.name;
    let owner = excluded_addresses::describe_device(&lan.interface.parent, mac);
    Error::Conflict(
        ErrorCode::AddressInUse,
        format!(
            "network {name}: address {address} is already in use: {owner}; hint: choose another address. If the reply \
             is forged or comes from a switch's ARP cache, run `trunkline network update -o probe=false {name}`"
        ),
    )
}
