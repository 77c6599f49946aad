//! One LAN that this host listens to: the probes that are under way, and what is known of free addresses there.

use ipnet::IpNet;
use kernel::{AddressOwner, LanInterface, LanProber};
use model::{MacAddr, Network};
use parking_lot::{Mutex, MutexGuard};
use plan::LinkInfo;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a probe waits for an answer: on a wire that takes less than a millisecond.
pub(super) const MOMENT: Duration = Duration::from_millis(15);
/// How long a probe waits for a known owner, and how often it is sent again, both in units of [`MOMENT`]. A Wi-Fi
/// station gets broadcasts only with every third beacon or so, and the access point does not repeat a lost one.
const PATIENCE: u32 = 30;
const RESEND: u32 = 8;
/// How long an address counts as probed after its endpoint left, and what is left of that namespace may still answer.
const LEFT: Duration = Duration::from_secs(1);
/// How long a LAN stays open after its last use, if no endpoint is on it.
const LINGER: Duration = Duration::from_secs(30);
/// So long after a LAN was opened its addresses are probed once more, because a switch port that just came up drops
/// frames for up to 50 s (IEEE 802.1D).
const FORWARDING: Duration = Duration::from_secs(60);
/// How many senders are kept at most: anybody on the LAN can invent more.
const SENDERS: usize = 4096;
/// After so many probes the answers are read, because the socket holds only some 200 frames.
const BATCH: usize = 32;
/// A device that answers for so many addresses all over a subnet answers for everybody (proxy ARP, RFC 1027).
const SAMPLES: u128 = 8;

/// Who answered, by address and MAC address.
pub(crate) type Answers = BTreeSet<(IpAddr, MacAddr)>;

/// What is known of an address that the plan has free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    /// Nobody answered its probe, and nobody has used it since.
    Silent,
    /// It was silent, but needs another probe.
    Stale,
    /// Somebody answered, perhaps late, or used it after its probe.
    Heard,
    /// An endpoint of this host had it until then, with this MAC address.
    Left(Instant, Option<MacAddr>),
}

/// The LAN of one parent.
pub(crate) struct Lan {
    pub(crate) place: LanInterface,
    /// The parent when the LAN was opened.
    parent: LinkInfo,
    prober: Box<dyn LanProber>,
    known: Mutex<Known>,
    ahead: Mutex<()>,
}

struct Known {
    addresses: BTreeMap<IpAddr, Status>,
    /// The addresses and the answers of each [`Probe`], by its number.
    probes: BTreeMap<u64, (BTreeSet<IpAddr>, BTreeSet<AddressOwner>)>,
    /// Who answers for every address, and whether by IPv6.
    proxies: BTreeSet<(MacAddr, bool)>,
    used: Instant,
    /// When all is to be probed once more.
    repeat_at: Vec<Instant>,
    /// Who was heard since the last review.
    senders: Answers,
    /// Who was heard with an endpoint's address.
    suspects: Answers,
    /// The conflicts that were told.
    told: BTreeSet<String>,
}

/// What [`Lan::review`] found.
pub(crate) struct Review {
    /// Nobody has used the LAN for a while.
    pub(crate) idle: bool,
    /// Earlier probes may have been lost, and are to be repeated.
    pub(crate) repeat: bool,
    /// Who was heard since the last review, proxies left out.
    pub(crate) senders: Answers,
}

/// Probes that were sent. Answers are collected until this is dropped.
pub(crate) struct Probe {
    pub(crate) lan: Arc<Lan>,
    number: u64,
}

impl Lan {
    pub(crate) fn new(place: LanInterface, parent: LinkInfo, prober: Box<dyn LanProber>) -> Self {
        let (addresses, probes, proxies, senders, suspects, told) = Default::default();
        let now = Instant::now();
        let known =
            Known { addresses, probes, proxies, used: now, repeat_at: vec![now + FORWARDING], senders, suspects, told };
        Self { place, parent, prober, known: Mutex::new(known), ahead: Mutex::default() }
    }

    /// What is known, with all that has arrived by now.
    fn read(&self) -> MutexGuard<'_, Known> {
        let mut known = self.known.lock();
        self.prober.take_claims().into_iter().for_each(|owner| known.hear(owner));
        known
    }

    /// The right to probe ahead: attaches that come at once need the same answers.
    pub(crate) fn lock_ahead(&self) -> MutexGuard<'_, ()> {
        self.ahead.lock()
    }

    /// Whether a link is the parent, and has changed so that what was heard does not count any more.
    pub(crate) fn is_outdated_by(&self, link: &LinkInfo) -> bool {
        let identity = |link: &LinkInfo| (link.index, link.name.clone(), link.mac, link.up, link.carrier);
        (link.index == self.parent.index || link.name == self.parent.name) && identity(link) != identity(&self.parent)
    }

    /// Reads what has arrived.
    pub(crate) fn listen(&self) {
        drop(self.read());
    }

    /// Those of these addresses that need a probe before an endpoint gets them. This does not read the socket.
    pub(crate) fn unprobed(&self, mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
        let mut known = self.known.lock();
        known.used = Instant::now();
        addresses.retain(|a| known.addresses.get(a) != Some(&Status::Silent) && !known.has_just_left(*a));
        addresses
    }

    /// Notes that an endpoint had an address until now, and so nobody else.
    pub(crate) fn note_left(&self, address: IpAddr, mac: Option<MacAddr>) {
        self.known.lock().addresses.insert(address, Status::Left(Instant::now(), mac));
    }

    /// The addresses that somebody was heard to have.
    pub(crate) fn heard(&self) -> Vec<IpAddr> {
        self.read().addresses.iter().filter(|(_, status)| **status == Status::Heard).map(|(a, _)| *a).collect()
    }

    /// Forgets what is known of these addresses, unless an endpoint has just left one.
    pub(crate) fn forget(&self, which: impl Fn(&IpAddr) -> bool) {
        self.known.lock().addresses.retain(|address, status| matches!(status, Status::Left(..)) || !which(address));
    }

    /// How many addresses something is known of.
    pub(crate) fn remembered(&self) -> usize {
        self.known.lock().addresses.len()
    }

    /// Has these addresses probed anew.
    pub(crate) fn expire(&self, which: impl Fn(&IpAddr) -> bool) {
        self.known.lock().expire(which);
    }

    /// Whether probes leave the parent at all.
    pub(crate) fn has_carrier(&self) -> bool {
        self.parent.carrier
    }

    /// Has all probed once more after this time.
    pub(crate) fn repeat_after(&self, time: Duration) {
        self.known.lock().repeat_at.push(Instant::now() + time);
    }

    /// Notes who was heard with an endpoint's address. Returns whether that is news.
    pub(crate) fn note_suspect(&self, sender: (IpAddr, MacAddr)) -> bool {
        let mut known = self.known.lock();
        known.suspects.len() < SENDERS && known.suspects.insert(sender)
    }

    /// Notes that a conflict is told. Returns whether it is the first time.
    pub(crate) fn note_told(&self, conflict: &str) -> bool {
        self.known.lock().told.insert(conflict.to_owned())
    }

    /// Reads what has arrived, and forgets what is too old.
    pub(crate) fn review(&self, now: Instant) -> Review {
        let mut known = self.read();
        let repeat = known.repeat_at.extract_if(.., |at| *at <= now).count() > 0;
        if repeat {
            known.expire(|_| true);
        }
        known.addresses.retain(|_, status| !matches!(status, Status::Left(at, _) if *at + LEFT <= now));
        Review { idle: known.used + LINGER <= now, repeat, senders: std::mem::take(&mut known.senders) }
    }

    /// Sends probes, and does not wait.
    pub(crate) fn probe(self: &Arc<Self>, addresses: &[IpAddr]) -> Probe {
        self.send(self.read(), addresses)
    }

    fn send(self: &Arc<Self>, mut known: MutexGuard<'_, Known>, addresses: &[IpAddr]) -> Probe {
        let number = known.probes.last_key_value().map_or(0, |(last, _)| last + 1);
        known.probes.insert(number, (addresses.iter().copied().collect(), BTreeSet::new()));
        drop(known);
        for batch in addresses.chunks(BATCH) {
            batch.iter().for_each(|address| self.prober.probe(*address));
            if batch.len() == BATCH {
                self.listen();
            }
        }
        Probe { lan: Arc::clone(self), number }
    }

    /// Sends probes for addresses that an endpoint is given now, which are not silent any more.
    pub(crate) fn probe_last(self: &Arc<Self>, addresses: &[IpAddr]) -> Probe {
        let mut known = self.known.lock();
        for address in addresses {
            if !known.has_just_left(*address) {
                known.addresses.remove(address);
            }
        }
        self.send(known, addresses)
    }

    /// Who has these addresses of a network, proxies left out. It waits longer for the `expected` ones, and for
    /// those that were heard before. An address without an answer is silent from now on.
    pub(crate) fn ask(self: &Arc<Self>, network: &Network, addresses: &[IpAddr], expected: &[IpAddr]) -> Answers {
        let probe = self.probe(addresses);
        let awaited: Vec<IpAddr> = {
            let known = self.known.lock();
            let was_heard = |a: &IpAddr| expected.contains(a) || known.addresses.get(a) == Some(&Status::Heard);
            addresses.iter().copied().filter(was_heard).collect()
        };
        let (mut answers, mut moments) = (probe.answers(MOMENT), 1);
        while moments < PATIENCE && awaited.iter().any(|address| !is_answered(&answers, *address)) {
            if moments % RESEND == 0 {
                awaited.iter().filter(|a| !is_answered(&answers, **a)).for_each(|address| self.prober.probe(*address));
            }
            (answers, moments) = (probe.answers(MOMENT), moments + 1);
        }
        // Expected owners were examined when they answered first.
        if !addresses.iter().all(|address| expected.contains(address)) {
            self.find_proxies(network, addresses, &answers, 2 * moments * MOMENT);
        }
        let mut known = self.read();
        let taken: Answers = known.owners(probe.number).map(|owner| (owner.address, owner.mac)).collect();
        for address in addresses {
            let status = if is_answered(&taken, *address) { Status::Heard } else { Status::Silent };
            known.addresses.insert(*address, status);
        }
        taken
    }

    /// Learns from the `answers` for the `asked` addresses who is a proxy. Who answered for all of them is asked for
    /// samples of the whole subnet, because a machine may really have a row of addresses: an ipvlan host does.
    pub(crate) fn find_proxies(
        self: &Arc<Self>,
        network: &Network,
        asked: &[IpAddr],
        answers: &Answers,
        wait: Duration,
    ) {
        for subnet in network.subnets.iter().map(|subnet| &subnet.prefix) {
            let asked: Vec<IpAddr> = asked.iter().copied().filter(|address| subnet.contains(address)).collect();
            let of_subnet = answers.iter().filter(|(address, _)| subnet.contains(address));
            for mac in of_subnet.map(|(_, mac)| *mac).collect::<BTreeSet<_>>() {
                let has_all = |all: &[IpAddr], answers: &Answers| all.iter().all(|a| answers.contains(&(*a, mac)));
                let key = (mac, subnet.addr().is_ipv6());
                // Samples are needed only if these answers contradict what he counts as.
                if has_all(&asked, answers) == self.known.lock().proxies.contains(&key) {
                    continue;
                }
                let Some(samples) = samples(subnet) else { continue };
                let sampled = self.probe(&samples).answers(wait);
                // Some proxies keep silent for the machines that they know to be on the LAN.
                let is_proxy = samples.iter().all(|sample| is_answered(&sampled, *sample))
                    && 2 * sampled.iter().filter(|(_, by)| *by == mac).count() >= samples.len();
                if !is_proxy {
                    self.known.lock().proxies.remove(&key);
                } else if self.known.lock().proxies.insert(key) {
                    let parent = &self.place.parent;
                    tracing::warn!(%parent, %mac, "ignoring a device that responds for every IP address (proxy ARP)");
                }
            }
        }
    }
}

impl Known {
    fn hear(&mut self, owner: AddressOwner) {
        if matches!(self.addresses.get(&owner.address), Some(Status::Left(_, mac)) if *mac == Some(owner.mac)) {
            return;
        }
        if self.senders.len() < SENDERS && !self.is_proxy(&owner) {
            self.senders.insert((owner.address, owner.mac));
        }
        for (_, answers) in self.probes.values_mut().filter(|(asked, _)| asked.contains(&owner.address)) {
            answers.insert(owner);
        }
        if matches!(self.addresses.get(&owner.address), Some(Status::Silent | Status::Stale)) && !self.is_proxy(&owner)
        {
            self.addresses.insert(owner.address, Status::Heard);
        }
    }

    fn is_proxy(&self, owner: &AddressOwner) -> bool {
        self.proxies.contains(&(owner.mac, owner.address.is_ipv6()))
    }

    fn answers(&self, probe: u64) -> impl Iterator<Item = AddressOwner> {
        self.probes.get(&probe).into_iter().flat_map(|(_, answers)| answers).copied()
    }

    fn owners(&self, probe: u64) -> impl Iterator<Item = AddressOwner> {
        self.answers(probe).filter(|owner| !self.is_proxy(owner))
    }

    fn has_just_left(&self, address: IpAddr) -> bool {
        matches!(self.addresses.get(&address), Some(Status::Left(at, _)) if at.elapsed() < LEFT)
    }

    fn expire(&mut self, which: impl Fn(&IpAddr) -> bool) {
        let silent = self.addresses.iter_mut().filter(|(address, status)| **status == Status::Silent && which(address));
        silent.for_each(|(_, status)| *status = Status::Stale);
    }
}

impl Probe {
    /// Waits so long, and returns all answers so far.
    pub(crate) fn answers(&self, wait: Duration) -> Answers {
        self.lan.prober.wait(wait);
        self.lan.read().answers(self.number).map(|owner| (owner.address, owner.mac)).collect()
    }

    /// The same without those of known proxies.
    pub(crate) fn owners(&self, wait: Duration) -> Vec<AddressOwner> {
        self.lan.prober.wait(wait);
        self.lan.read().owners(self.number).collect()
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.lan.known.lock().probes.remove(&self.number);
    }
}

pub(super) fn is_answered(answers: &Answers, address: IpAddr) -> bool {
    answers.iter().any(|(answered, _)| *answered == address)
}

/// Host addresses at even distances over a subnet; none if it is too small to tell a proxy by them.
fn samples(subnet: &IpNet) -> Option<Vec<IpAddr>> {
    let last = u128::MAX.checked_shr(128 - u32::from(subnet.max_prefix_len() - subnet.prefix_len()))?;
    let step = Some(last.checked_sub(2)? / (SAMPLES - 1)).filter(|step| *step > 0)?;
    let at = |offset: u128| match subnet.network() {
        IpAddr::V4(first) => IpAddr::from(Ipv4Addr::from_bits(first.to_bits() + offset as u32)),
        IpAddr::V6(first) => IpAddr::from(Ipv6Addr::from_bits(first.to_bits() + offset)),
    };
    Some((0..SAMPLES).map(|n| at(last - 1 - n * step)).collect())
}
