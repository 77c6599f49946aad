//! The listener on one parent interface, with its active probes and cached results.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use kernel::{AddressOwner, LanInterface, LanProber};
use model::{MacAddr, Network};
use parking_lot::{Mutex, MutexGuard};
use plan::LinkInfo;

/// How long a probe waits for a reply. Wired devices reply in less than a millisecond.
pub(super) const REPLY_WAIT: Duration = Duration::from_millis(15);
/// How long to wait for a device that is expected to reply, in units of [`REPLY_WAIT`]. Wi-Fi stations receive
/// broadcasts only about every third beacon.
const MAX_WAIT_TICKS: u32 = 30;
/// Retransmission interval, in units of [`REPLY_WAIT`]. Wi-Fi access points do not retransmit lost broadcasts.
const RESEND_TICKS: u32 = 8;
/// How long a released address counts as probed. Replies from its previous endpoint are ignored during this time.
const RELEASE_GRACE: Duration = Duration::from_secs(1);
/// How long a listener without endpoints stays open after its last use. A series of jobs keeps its results, but
/// the parent is free before a user can reconfigure it.
const LINGER: Duration = Duration::from_secs(3);
/// Delay after which a new listener repeats its probes. A switch port that just came up drops frames for up to 50 s
/// (IEEE 802.1D).
const STP_REPROBE_DELAY: Duration = Duration::from_secs(60);
/// Maximum number of tracked senders, because any device on the LAN can forge more.
const MAX_SENDERS: usize = 4096;
/// Maximum number of devices that one probe tests for proxy ARP, and that a listener remembers as proxies.
const MAX_PROXY_TESTS: usize = 4;
const MAX_PROXIES: usize = 256;
/// Minimum interval between log messages about addresses that are in use.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Number of probes to send between socket reads. The receive buffer holds only about 200 frames.
pub(super) const BATCH_SIZE: usize = 32;
/// Number of addresses sampled across a subnet to detect proxy ARP (RFC 1027).
const PROXY_SAMPLES: u128 = 8;

/// The IP and MAC addresses of the devices that replied to a probe.
pub(crate) type Replies = BTreeSet<(IpAddr, MacAddr)>;

/// The cached probe result for an unallocated address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    /// The probe got no reply, and no device has used the address since.
    Unused,
    /// The address was unused, but must be probed again.
    Stale,
    /// A device replied to the probe or used the address afterward.
    InUse,
    /// A local endpoint with this MAC address released the address at this time.
    Released(Instant, Option<MacAddr>),
}

/// Sends probes and monitors address use on the LAN behind one parent interface.
pub(crate) struct LanListener {
    pub(crate) interface: LanInterface,
    /// The state of the parent when the listener was opened.
    parent: LinkInfo,
    prober: Box<dyn LanProber>,
    state: Mutex<State>,
    ahead: Mutex<()>,
}

struct State {
    addresses: BTreeMap<IpAddr, Status>,
    /// The target addresses and replies of each active [`Probe`], by probe number.
    probes: BTreeMap<u64, (BTreeSet<IpAddr>, BTreeSet<AddressOwner>)>,
    /// The MAC addresses of devices that reply for every address. The flag is `true` for IPv6.
    proxies: BTreeSet<(MacAddr, bool)>,
    last_used: Instant,
    /// The times at which all addresses must be probed again.
    repeat_at: Vec<Instant>,
    /// The senders observed since the last review.
    senders: Replies,
    /// The external senders that were observed using an endpoint's address.
    suspects: Replies,
    last_logged: Option<Instant>,
    /// The number of networks on the parent, as of the last review.
    networks: usize,
}

/// The result of [`LanListener::review`].
pub(crate) struct Review {
    /// Whether the listener has been unused for [`LINGER`].
    pub(crate) idle: bool,
    /// Whether earlier probes may have been lost and must be repeated.
    pub(crate) repeat: bool,
    /// The senders observed since the last review, excluding ARP proxies.
    pub(crate) senders: Replies,
}

/// A set of sent probes. Replies are collected until this value is dropped.
pub(crate) struct Probe {
    pub(crate) lan: Arc<LanListener>,
    number: u64,
}

impl LanListener {
    pub(crate) fn new(interface: LanInterface, parent: LinkInfo, prober: Box<dyn LanProber>) -> Self {
        let now = Instant::now();
        let state = State {
            addresses: BTreeMap::new(),
            probes: BTreeMap::new(),
            proxies: BTreeSet::new(),
            last_used: now,
            repeat_at: vec![now + STP_REPROBE_DELAY],
            senders: Replies::new(),
            suspects: Replies::new(),
            last_logged: None,
            networks: 1,
        };
        Self { interface, parent, prober, state: Mutex::new(state), ahead: Mutex::default() }
    }

    /// Processes all received frames and returns the locked state.
    fn read(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        for owner in self.prober.take_claims() {
            state.record_sender(owner);
        }
        state
    }

    /// Serializes advance probing, so that concurrent attaches share one set of results.
    pub(crate) fn lock_ahead(&self) -> MutexGuard<'_, ()> {
        self.ahead.lock()
    }

    /// Returns whether `link` is the parent and has changed in a way that invalidates the cached results.
    pub(crate) fn is_outdated_by(&self, link: &LinkInfo) -> bool {
        let identity = |link: &LinkInfo| (link.index, link.name.clone(), link.mac, link.up, link.carrier);
        (link.index == self.parent.index || link.name == self.parent.name) && identity(link) != identity(&self.parent)
    }

    /// Processes all received frames.
    pub(crate) fn drain(&self) {
        drop(self.read());
    }

    /// Marks the listener as used, and returns the `addresses` that must be probed first. Does not read the socket.
    pub(crate) fn unprobed(&self, mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
        let mut state = self.state.lock();
        state.last_used = Instant::now();
        addresses.retain(|a| state.addresses.get(a) != Some(&Status::Unused) && !state.was_just_released(*a));
        addresses
    }

    /// Records that a local endpoint just released `address`.
    pub(crate) fn record_released(&self, address: IpAddr, mac: Option<MacAddr>) {
        self.state.lock().addresses.insert(address, Status::Released(Instant::now(), mac));
    }

    /// Returns the addresses that a device was observed using.
    pub(crate) fn addresses_in_use(&self) -> Vec<IpAddr> {
        self.read().addresses.iter().filter(|(_, status)| **status == Status::InUse).map(|(a, _)| *a).collect()
    }

    /// Drops the cached results that match `filter`, except for recently released addresses.
    pub(crate) fn evict(&self, filter: impl Fn(&IpAddr) -> bool) {
        self.state
            .lock()
            .addresses
            .retain(|address, status| matches!(status, Status::Released(..)) || !filter(address));
    }

    /// Returns the number of addresses with a cached result.
    pub(crate) fn cache_len(&self) -> usize {
        self.state.lock().addresses.len()
    }

    /// Marks the unused addresses that match `filter` as needing another probe.
    pub(crate) fn expire(&self, filter: impl Fn(&IpAddr) -> bool) {
        self.state.lock().expire(filter);
    }

    /// Returns the number of networks that share the listener.
    pub(crate) fn network_count(&self) -> usize {
        self.state.lock().networks
    }

    pub(crate) fn set_network_count(&self, networks: usize) {
        self.state.lock().networks = networks;
    }

    /// Returns whether the parent had a carrier when the listener was opened.
    pub(crate) fn has_carrier(&self) -> bool {
        self.parent.carrier
    }

    /// Schedules all addresses to be probed again after `delay`.
    pub(crate) fn repeat_after(&self, delay: Duration) {
        self.state.lock().repeat_at.push(Instant::now() + delay);
    }

    /// Records a sender that used an endpoint's address. Returns whether it was newly added.
    pub(crate) fn add_suspect(&self, sender: (IpAddr, MacAddr)) -> bool {
        let mut state = self.state.lock();
        if state.suspects.len() >= MAX_SENDERS {
            // Forged senders must not hide later conflicts.
            state.suspects.clear();
        }
        state.suspects.insert(sender)
    }

    /// Returns `true` at most once per [`LOG_INTERVAL`], so that forged replies cannot flood the log.
    pub(crate) fn may_log(&self) -> bool {
        let mut state = self.state.lock();
        let is_due = state.last_logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            state.last_logged = Some(Instant::now());
        }
        is_due
    }

    /// Processes received frames, expires old results, and returns the activity since the last review.
    pub(crate) fn review(&self, now: Instant) -> Review {
        let mut state = self.read();
        let repeat = state.repeat_at.iter().any(|at| *at <= now);
        if repeat {
            state.repeat_at.retain(|at| *at > now);
            state.expire(|_| true);
        }

        state.addresses.retain(|_, status| !matches!(status, Status::Released(at, _) if *at + RELEASE_GRACE <= now));
        Review { idle: state.last_used + LINGER <= now, repeat, senders: std::mem::take(&mut state.senders) }
    }

    /// Sends probes without waiting for replies.
    pub(crate) fn probe(self: &Arc<Self>, addresses: &[IpAddr]) -> Probe {
        self.send(self.read(), addresses)
    }

    fn send(self: &Arc<Self>, mut state: MutexGuard<'_, State>, addresses: &[IpAddr]) -> Probe {
        let number = state.probes.last_key_value().map_or(0, |(last, _)| last + 1);
        state.probes.insert(number, (addresses.iter().copied().collect(), BTreeSet::new()));
        drop(state);

        for batch in addresses.chunks(BATCH_SIZE) {
            for address in batch {
                self.prober.probe(*address);
            }
            if batch.len() == BATCH_SIZE {
                self.drain();
            }
        }
        Probe { lan: Arc::clone(self), number }
    }

    /// Sends the final probes for addresses that are being assigned, and drops their cached results.
    pub(crate) fn send_final_probe(self: &Arc<Self>, addresses: &[IpAddr]) -> Probe {
        let mut state = self.state.lock();
        for address in addresses {
            if !state.was_just_released(*address) {
                state.addresses.remove(address);
            }
        }
        self.send(state, addresses)
    }

    /// Probes `addresses`, caches the results, and returns the replies of all devices except ARP proxies.
    ///
    /// Waits longer for addresses that are `expected` to reply or were seen in use before.
    pub(crate) fn find_owners(
        self: &Arc<Self>,
        network: &Network,
        addresses: &[IpAddr],
        expected: &[IpAddr],
    ) -> Replies {
        let probe = self.probe(addresses);
        let awaited: Vec<IpAddr> = {
            let state = self.state.lock();
            addresses
                .iter()
                .copied()
                .filter(|address| expected.contains(address) || state.addresses.get(address) == Some(&Status::InUse))
                .collect()
        };

        let mut replies = probe.replies(REPLY_WAIT);
        let mut ticks = 1;
        while ticks < MAX_WAIT_TICKS && awaited.iter().any(|address| !has_reply(&replies, *address)) {
            if ticks % RESEND_TICKS == 0 {
                for address in awaited.iter().filter(|a| !has_reply(&replies, **a)) {
                    self.prober.probe(*address);
                }
            }
            replies = probe.replies(REPLY_WAIT);
            ticks += 1;
        }

        // Expected devices were already checked for proxy ARP when they first replied.
        if !addresses.iter().all(|address| expected.contains(address)) {
            self.find_proxies(network, addresses, &replies, 2 * ticks * REPLY_WAIT);
        }

        let mut state = self.read();
        let taken: Replies = state.owners(probe.number).map(|owner| (owner.address, owner.mac)).collect();
        for address in addresses {
            let status = if has_reply(&taken, *address) { Status::InUse } else { Status::Unused };
            state.addresses.insert(*address, status);
        }
        taken
    }

    /// Updates the set of ARP proxies from the `replies` for the `probed` addresses.
    ///
    /// A device that replied for all of them is tested with samples from the whole subnet, because it may really own a
    /// range of addresses, as an ipvlan host does.
    pub(crate) fn find_proxies(
        self: &Arc<Self>,
        network: &Network,
        probed: &[IpAddr],
        replies: &Replies,
        wait: Duration,
    ) {
        for subnet in network.subnets.iter().map(|subnet| &subnet.prefix) {
            let mut tests = 0;
            let probed: Vec<IpAddr> = probed.iter().copied().filter(|address| subnet.contains(address)).collect();
            let of_subnet = replies.iter().filter(|(address, _)| subnet.contains(address));
            for mac in of_subnet.map(|(_, mac)| *mac).collect::<BTreeSet<_>>() {
                let has_all = probed.iter().all(|address| replies.contains(&(*address, mac)));
                let key = (mac, subnet.addr().is_ipv6());
                // Sample only if the replies contradict the device's current classification.
                if has_all == self.state.lock().proxies.contains(&key) {
                    continue;
                }
                if tests == MAX_PROXY_TESTS {
                    break;
                }
                tests += 1;

                let Some(samples) = samples(subnet) else { break };
                let sampled = self.probe(&samples).replies(wait);
                // Some proxies do not reply for devices that they know are on the LAN.
                let is_proxy = samples.iter().all(|sample| has_reply(&sampled, *sample))
                    && 2 * sampled.iter().filter(|(_, by)| *by == mac).count() >= samples.len();

                let proxies = &mut self.state.lock().proxies;
                if !is_proxy {
                    proxies.remove(&key);
                } else if proxies.len() < MAX_PROXIES && !proxies.contains(&key) {
                    proxies.insert(key);
                    let parent = &self.interface.parent;
                    tracing::warn!(%parent, %mac, "ignoring a device that responds for every IP address (proxy ARP)");
                }
            }
        }
    }
}

impl State {
    fn record_sender(&mut self, owner: AddressOwner) {
        if matches!(self.addresses.get(&owner.address), Some(Status::Released(_, mac)) if *mac == Some(owner.mac)) {
            return;
        }

        if self.senders.len() < MAX_SENDERS && !self.is_proxy(&owner) {
            self.senders.insert((owner.address, owner.mac));
        }
        for (_, replies) in self.probes.values_mut().filter(|(probed, _)| probed.contains(&owner.address)) {
            replies.insert(owner);
        }
        if matches!(self.addresses.get(&owner.address), Some(Status::Unused | Status::Stale)) && !self.is_proxy(&owner)
        {
            self.addresses.insert(owner.address, Status::InUse);
        }
    }

    fn is_proxy(&self, owner: &AddressOwner) -> bool {
        self.proxies.contains(&(owner.mac, owner.address.is_ipv6()))
    }

    fn replies(&self, probe: u64) -> impl Iterator<Item = AddressOwner> {
        self.probes.get(&probe).into_iter().flat_map(|(_, replies)| replies).copied()
    }

    fn owners(&self, probe: u64) -> impl Iterator<Item = AddressOwner> {
        self.replies(probe).filter(|owner| !self.is_proxy(owner))
    }

    fn was_just_released(&self, address: IpAddr) -> bool {
        matches!(self.addresses.get(&address), Some(Status::Released(at, _)) if at.elapsed() < RELEASE_GRACE)
    }

    fn expire(&mut self, filter: impl Fn(&IpAddr) -> bool) {
        let unused =
            self.addresses.iter_mut().filter(|(address, status)| **status == Status::Unused && filter(address));
        for (_, status) in unused {
            *status = Status::Stale;
        }
    }
}

impl Probe {
    /// Waits for `wait`, then returns all replies received so far.
    pub(crate) fn replies(&self, wait: Duration) -> Replies {
        self.lan.prober.wait(wait);
        self.lan.read().replies(self.number).map(|owner| (owner.address, owner.mac)).collect()
    }

    /// Waits for `wait`, then returns the replies received so far, excluding those from known ARP proxies.
    pub(crate) fn owners(&self, wait: Duration) -> Vec<AddressOwner> {
        self.lan.prober.wait(wait);
        self.lan.read().owners(self.number).collect()
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.lan.state.lock().probes.remove(&self.number);
    }
}

pub(super) fn has_reply(replies: &Replies, address: IpAddr) -> bool {
    replies.range((address, MacAddr([0; 6]))..).next().is_some_and(|(answered, _)| *answered == address)
}

/// Returns evenly spaced host addresses in `subnet`, or `None` if it is too small for proxy detection.
fn samples(subnet: &IpNet) -> Option<Vec<IpAddr>> {
    let host_bits = u32::from(subnet.max_prefix_len() - subnet.prefix_len());
    let last = u128::MAX.checked_shr(u128::BITS - host_bits)?;
    // The first and the last address do not belong to hosts.
    let span = last.checked_sub(2)?;
    let step = span / (PROXY_SAMPLES - 1);
    if step == 0 {
        return None;
    }

    Some((0..PROXY_SAMPLES).map(|n| address_at(subnet, last - 1 - n * step)).collect())
}

fn address_at(subnet: &IpNet, offset: u128) -> IpAddr {
    match subnet.network() {
        IpAddr::V4(first) => IpAddr::from(Ipv4Addr::from_bits(first.to_bits() + offset as u32)),
        IpAddr::V6(first) => IpAddr::from(Ipv6Addr::from_bits(first.to_bits() + offset)),
    }
}
