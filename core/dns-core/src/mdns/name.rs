//! The life of one name: probing, announcing, answering and giving way (RFC 6762 sections 6 and 8 to 10).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use packet::UdpFrame;

use super::Sender;
use super::claims::Claim;
use super::message::{self, Question, Received, TTL};
use super::outbox::{IPV4, IPV6, Outbox};

const PROBES: u8 = 3;
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const ANNOUNCEMENTS: u8 = 2;

/// The least time between two multicasts of a record, unless they defend it against a probe (section 6).
const MULTICAST_INTERVAL: Duration = Duration::from_secs(1);

/// The age up to which a multicast lets later questions be answered by unicast (section 5.4).
const RECENT: Duration = Duration::from_secs(TTL as u64 / 4);

/// The wait after a lost tie-break (section 8.2), and after the holder's goodbye.
const DEFERRAL: Duration = Duration::from_secs(1);

/// The wait before probing for a taken name again, whose holder may leave without a goodbye. The first applies to a new
/// conflict, and is the least that section 8.1 allows for repeated ones.
const FIRST_RETRY: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// This many probes have been sent.
    Probing(u8),
    Held,
}

/// The multicast responses in one IP family.
#[derive(Debug, Clone, Copy, Default)]
struct Multicasts {
    last: Option<Duration>,
    due: Option<Duration>,
    /// The number of announcements that have yet to be sent.
    announcements: u8,
}

impl Multicasts {
    fn schedule(&mut self, now: Duration, interval: Duration) {
        let earliest = self.last.map_or(now, |last| now.max(last + interval));
        self.due = Some(self.due.map_or(earliest, |due| due.min(earliest)));
    }
}

/// A name that this host holds or wants.
#[derive(Debug)]
pub(super) struct Name {
    label: String,
    pub(super) claim: Claim,
    state: State,
    next_probe: Duration,
    multicasts: [Multicasts; 2],
    /// The addresses that clients may have cached.
    published: BTreeSet<IpAddr>,
    /// An address of the device that has the name.
    pub(super) rival: Option<IpAddr>,
    /// An address of another container that answers for the name, and when clients forget its latest answer.
    pub(super) impostor: Option<(IpAddr, Duration)>,
    /// Whether the container publishes the name too, with other addresses.
    has_responder: bool,
}

impl Name {
    pub(super) fn new(label: String, claim: Claim, first_probe: Duration) -> Self {
        Self {
            label,
            claim,
            state: State::Probing(0),
            next_probe: first_probe,
            multicasts: Default::default(),
            published: BTreeSet::new(),
            rival: None,
            impostor: None,
            has_responder: false,
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.state == State::Held
    }

    /// Returns when [`Self::advance`] has something to do.
    pub(super) fn due(&self) -> Option<Duration> {
        match self.state {
            State::Probing(_) => Some(self.next_probe),
            State::Held => {
                let multicasts = self.multicasts.iter().filter_map(|multicasts| multicasts.due);
                multicasts.chain(self.impostor.map(|(_, expiry)| expiry)).min()
            }
        }
    }

    /// Stops answering, and starts to probe at the time `at`.
    pub(super) fn probe_at(&mut self, at: Duration) {
        self.state = State::Probing(0);
        self.next_probe = at;
    }

    /// Follows a change of the containers. New addresses for a held name need no probe (section 8.4).
    pub(super) fn update(&mut self, claim: Claim, now: Duration, outbox: &mut Outbox) {
        let has_changed = claim.addresses != self.claim.addresses;
        self.claim = claim;

        let removed: Vec<IpAddr> = self.published.difference(&self.claim.addresses).copied().collect();
        if !removed.is_empty() {
            self.published.retain(|address| !removed.contains(address));
            outbox.multicast(&self.sender(), message::goodbye(&self.label, removed));
        }
        if has_changed && self.is_held() {
            self.announce(now);
        }
    }

    /// Removes the name from the caches of clients.
    pub(super) fn say_goodbye(&mut self, outbox: &mut Outbox) {
        let published = std::mem::take(&mut self.published);
        if !published.is_empty() {
            // The container may be on another host by now, and switches must not learn its MAC address here.
            outbox.multicast(&Sender { mac: None, ..self.sender() }, message::goodbye(&self.label, published));
        }
    }

    /// Sends the probes and responses that are due.
    pub(super) fn advance(&mut self, now: Duration, outbox: &mut Outbox) {
        match self.state {
            State::Probing(_) if now < self.next_probe => return,
            State::Probing(sent) if sent < PROBES => {
                self.probe(outbox);
                self.state = State::Probing(sent + 1);
                self.next_probe = now + PROBE_INTERVAL;
                return;
            }
            State::Probing(_) => {
                self.state = State::Held;
                self.rival = None;
                self.announce(now);
            }
            State::Held => {}
        }

        if self.impostor.is_some_and(|(_, expiry)| expiry <= now) {
            self.impostor = None;
        }
        for family in [IPV4, IPV6] {
            if self.multicasts[family].due.is_some_and(|due| due <= now) {
                self.multicast(family, now, outbox);
            }
        }
    }

    /// Returns whether the addresses are multicast in `family` even if no client has asked for them.
    ///
    /// A responder in the container starts at about the time of the probes and announcements, and listens for a moment
    /// before its first probe reveals it. If Avahi then hears its name with an address that it lacks, such as a
    /// replica's, it renames itself (`incoming_probe` and `handle_conflict` in avahi-core/server.c). It hears only the
    /// IPv6 multicasts (see [`Self::sender`]), so those are left out if IPv4 can carry the addresses instead. They
    /// resume once a client may have cached an answer that it got over IPv6.
    fn volunteers_addresses(&self, family: usize) -> bool {
        let Some(own_ipv4) = self.claim.sender.addresses[IPV4] else { return true };
        let has_other_addresses = self.claim.addresses.iter().any(|address| *address != own_ipv4);
        family == IPV4 || !has_other_addresses || self.multicasts[IPV6].last.is_some()
    }

    fn probe(&self, outbox: &mut Outbox) {
        for family in [IPV4, IPV6] {
            // Without addresses, a probe is an ordinary query, which a device that has the name still answers.
            let proposed = if self.volunteers_addresses(family) { &self.claim.addresses } else { &BTreeSet::new() };
            if let Some(probe) = message::probe(&self.label, proposed) {
                outbox.multicast_in(family, &self.sender(), &probe);
            }
        }
    }

    fn announce(&mut self, now: Duration) {
        for family in [IPV4, IPV6] {
            if !self.volunteers_addresses(family) {
                continue;
            }
            let multicasts = &mut self.multicasts[family];
            multicasts.announcements = ANNOUNCEMENTS;
            multicasts.schedule(now, MULTICAST_INTERVAL);
        }
    }

    fn multicast(&mut self, family: usize, now: Duration, outbox: &mut Outbox) {
        if let Some(response) = self.response() {
            outbox.multicast_in(family, &self.sender(), &response);
        }
        self.published.clone_from(&self.claim.addresses);

        let announcements = self.multicasts[family].announcements.saturating_sub(1);
        let due = (announcements > 0).then_some(now + MULTICAST_INTERVAL);
        self.multicasts[family] = Multicasts { last: Some(now), due, announcements };
    }

    fn response(&self) -> Option<Vec<u8>> {
        message::announcement(&self.label, &self.claim.addresses, !self.has_responder)
    }

    /// Returns the source of multicasts. A responder in the container must not hear them, or an address that it does
    /// not know would make it rename itself. Linux drops packets from its own address, but only in IPv4.
    fn sender(&self) -> Sender {
        let mut sender = self.claim.sender;
        if self.has_responder {
            sender.addresses[IPV6] = None;
        }
        sender
    }

    /// Answers a question from port 5353. `is_on_link` tells whether the client may get a unicast response.
    /// Returns whether a response was sent or scheduled, which covers all other questions about the name.
    pub(super) fn answer(
        &mut self,
        question: &Question,
        (frame, received): (&UdpFrame<'_>, &Received),
        is_on_link: bool,
        now: Duration,
        outbox: &mut Outbox,
    ) -> bool {
        if !self.is_held() || self.is_known(question, received) {
            return false;
        }

        let multicasts = &mut self.multicasts[usize::from(frame.source.is_ipv6())];
        let is_recent = multicasts.last.is_some_and(|last| now < last + RECENT);
        if received.proposed.contains_key(&self.label) {
            multicasts.schedule(now, PROBE_INTERVAL);
        } else if question.wants_unicast && is_recent && is_on_link && outbox.admit_reply(frame.source.ip(), now) {
            outbox.reply(&self.sender(), frame, self.response());
        } else {
            multicasts.schedule(now, MULTICAST_INTERVAL);
        }
        true
    }

    /// Returns whether the client has all answers, with at least half of their lifetime left (section 7.1).
    fn is_known(&self, question: &Question, received: &Received) -> bool {
        let Some(known) = received.answers.get(&self.label) else { return false };
        let mut asked = self.claim.addresses.iter().filter(|address| question.asks_for(**address)).peekable();
        asked.peek().is_some() && asked.all(|address| known.get(address).is_some_and(|ttl| *ttl >= TTL / 2))
    }

    /// Handles a probe for the name. Returns whether its questions should be answered.
    pub(super) fn on_probe(
        &mut self,
        records: &BTreeMap<IpAddr, u32>,
        (frame, received): (&UdpFrame<'_>, &Received),
        now: Duration,
        outbox: &mut Outbox,
    ) -> bool {
        if self.is_from_member(frame, records) {
            self.has_responder |= !received.is_from_trunkline() && self.is_from_container(frame);
            return false;
        }

        if !received.is_from_trunkline() {
            // A device that meets a defense renames itself, often for good, so it gets the name even if it is late.
            self.give_way(records.keys().next().copied(), now, outbox);
            // It would also rename itself after losing a tie-break, so no probe may overlap with its own.
            self.probe_at(self.next_probe.max(now + FIRST_RETRY));
        } else if matches!(self.state, State::Probing(_)) && self.claim.addresses.iter().lt(records.keys()) {
            // Addresses are ordered like their records: by type, and then by their bytes (section 8.2).
            self.probe_at(self.next_probe.max(now + DEFERRAL));
        }
        true
    }

    /// Handles another responder's records for the name.
    pub(super) fn on_response(
        &mut self,
        records: &BTreeMap<IpAddr, u32>,
        frame: &UdpFrame<'_>,
        now: Duration,
        outbox: &mut Outbox,
    ) {
        let live = records.iter().find(|(_, ttl)| **ttl > 0).map(|(address, _)| *address);
        if !self.is_from_member(frame, records) && live.is_some() {
            return self.give_way(live, now, outbox);
        }
        if live.is_none() && self.rival.is_some() {
            return self.probe_at(self.next_probe.min(now + DEFERRAL));
        }

        let differs = !records.keys().eq(&self.claim.addresses);
        self.has_responder |= live.is_some() && differs && self.is_from_container(frame);

        // A goodbye from the container's previous host would remove records that are still true (section 6.6).
        if self.is_held() && records.iter().any(|(address, ttl)| *ttl == 0 && self.claim.addresses.contains(address)) {
            self.multicasts[usize::from(frame.source.is_ipv6())].schedule(now, MULTICAST_INTERVAL);
        }
    }

    /// Handles the records that another container, which has the address `sender`, sends for the name.
    pub(super) fn defend(&mut self, records: &BTreeMap<IpAddr, u32>, sender: IpAddr, now: Duration) {
        // A reflector repeats the true records.
        let is_true = |(address, ttl): (&IpAddr, &u32)| (*ttl > 0) == self.claim.members.contains(address);
        if !self.is_held() || records.iter().all(is_true) {
            return;
        }

        self.impostor = Some((sender, now + Duration::from_secs(TTL.into())));
        // Clients flush only the records that are more than a second old (section 10.2).
        for multicasts in &mut self.multicasts {
            multicasts.announcements = ANNOUNCEMENTS + 1;
            multicasts.schedule(now, MULTICAST_INTERVAL);
        }
    }

    fn give_way(&mut self, rival: Option<IpAddr>, now: Duration, outbox: &mut Outbox) {
        self.say_goodbye(outbox);
        // Hearing the holder's other traffic does not postpone the next attempt.
        if self.rival.is_none() {
            self.probe_at(now + FIRST_RETRY);
        } else if self.state != State::Probing(0) {
            self.probe_at(now + RETRY);
        }
        self.rival = rival;
    }

    fn is_from_member(&self, frame: &UdpFrame<'_>, records: &BTreeMap<IpAddr, u32>) -> bool {
        let Claim { members, macs, .. } = &self.claim;
        macs.contains(&frame.source_mac)
            || members.contains(&frame.source.ip())
            || records.keys().any(|address| members.contains(address))
    }

    /// Returns whether `frame` comes from the container whose addresses are the source of the name's messages.
    fn is_from_container(&self, frame: &UdpFrame<'_>) -> bool {
        let Sender { mac, addresses } = self.claim.sender;
        mac == Some(frame.source_mac.0) || addresses.contains(&Some(frame.source.ip()))
    }
}
