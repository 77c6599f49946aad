//! The multicast DNS state of one network on one host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use model::MacAddr;
use model::dns::DnsEndpoint;
use model::mdns::{MdnsStatus, PORT};
use packet::UdpFrame;

use super::cache::Cache;
use super::claims::{Claim, Holders};
use super::message::{self, Received};
use super::name::{Name, PROBE_INTERVAL};
use super::outbox::{GROUPS, Outbox};
use super::{LocalQuestion, Resolution, Sender};

/// Publishes the names of a network's local endpoints, and resolves those of other devices.
///
/// After any call that takes the time, send the frames from [`Self::poll`], and call that again at [`Self::due`].
#[derive(Debug)]
pub struct Responder {
    endpoints: Vec<DnsEndpoint>,
    subnets: BTreeSet<IpNet>,
    holders: Holders,
    names: BTreeMap<String, Name>,
    cache: Cache,
    outbox: Outbox,
    /// No name has anything to send before this time.
    names_due: Option<Duration>,
    /// When a reserved name becomes free.
    holders_due: Option<Duration>,
    random: u64,
}

impl Responder {
    /// Creates a responder whose link is down. `owners` is an earlier result of [`Self::owners`].
    pub fn new(owners: BTreeMap<String, String>, seed: u64, now: Duration) -> Self {
        Self {
            endpoints: Vec::new(),
            subnets: BTreeSet::new(),
            holders: Holders::restore(owners, now),
            names: BTreeMap::new(),
            cache: Cache::default(),
            outbox: Outbox::default(),
            names_due: None,
            holders_due: None,
            random: seed,
        }
    }

    /// Returns the owner of each label that several services on this host want. It should survive a reboot.
    pub fn owners(&self) -> BTreeMap<String, String> {
        self.holders.contested()
    }

    /// Sets the MAC address of the DNS server's interface, or `None` while that is down. A link that returns may lead
    /// to another LAN, so all names are probed again (RFC 6762 section 8).
    pub fn set_link(&mut self, link: Option<MacAddr>, now: Duration) {
        if self.outbox.link == link {
            return;
        }

        self.outbox.link = link;
        self.cache = Cache::default();
        for name in self.names.values_mut() {
            name.probe_at(now + probe_delay(&mut self.random));
        }
        self.names_due = Some(now);
    }

    /// Removes all names from the caches of clients, before the link is closed.
    pub fn say_goodbye(&mut self) {
        for name in self.names.values_mut() {
            name.say_goodbye(&mut self.outbox);
        }
    }

    /// Replaces the network's endpoints, on this host and on others.
    pub fn set_endpoints(&mut self, endpoints: Vec<DnsEndpoint>, now: Duration) {
        self.subnets.clear();
        for endpoint in &endpoints {
            self.subnets.extend(endpoint.mdns.iter().flat_map(|mdns| &mdns.subnets));
        }
        self.endpoints = endpoints;
        self.assign_names(now);
    }

    fn assign_names(&mut self, now: Duration) {
        let mut previous = std::mem::take(&mut self.names);
        for (label, claim) in self.holders.assign(&self.endpoints, now) {
            let is_continued =
                previous.get(&label).is_some_and(|old| !old.claim.endpoints.is_disjoint(&claim.endpoints));
            if is_continued && let Some(mut name) = previous.remove(&label) {
                name.update(claim, now, &mut self.outbox);
                self.names.insert(label, name);
            } else {
                let first_probe = now + probe_delay(&mut self.random);
                self.names.insert(label.clone(), Name::new(label, claim, first_probe));
            }
        }

        for name in previous.values_mut() {
            name.say_goodbye(&mut self.outbox);
        }
        self.names_due = Some(now);
        self.holders_due = self.holders.next_expiry(now);
    }

    /// Returns when [`Self::poll`] must be called next, or `None` if the responder is idle.
    pub fn due(&self) -> Option<Duration> {
        self.outbox.link?;
        self.names_due.into_iter().chain(self.holders_due).min()
    }

    /// Returns the Ethernet frames to send now.
    pub fn poll(&mut self, now: Duration) -> Vec<Vec<u8>> {
        if self.holders_due.is_some_and(|due| due <= now) {
            self.assign_names(now);
        }
        if self.due().is_some_and(|due| due <= now) {
            for name in self.names.values_mut() {
                name.advance(now, &mut self.outbox);
            }
            self.names_due = self.names.values().filter_map(Name::due).min();
        }
        std::mem::take(&mut self.outbox.frames)
    }

    /// Handles an Ethernet frame, which may be anything.
    pub fn receive(&mut self, frame: &[u8], now: Duration) {
        // Routers do not forward these groups, so the sender is on the link (section 11).
        let Some(frame) = UdpFrame::parse(frame) else { return };
        if frame.destination.port() != PORT || !GROUPS.contains(&frame.destination.ip()) {
            return;
        }
        let Some(received) = Received::parse(frame.payload) else { return };

        let is_legacy = frame.source.port() != PORT;
        match (received.is_response, is_legacy) {
            (true, true) => return,
            (true, false) => self.on_response(&frame, &received, now),
            (false, true) => self.on_legacy_query(&frame, &received, now),
            (false, false) => self.on_query(&frame, &received, now),
        }

        let asked = received.questions.iter().map(|question| &question.label);
        let labels = asked.chain(received.answers.keys()).chain(received.proposed.keys());
        self.names_due = labels.filter_map(|label| self.names.get(label)?.due()).chain(self.names_due).min();
    }

    fn on_response(&mut self, frame: &UdpFrame<'_>, received: &Received, now: Duration) {
        let is_on_link = self.is_on_link(frame);
        for (label, records) in &received.answers {
            if let Some(name) = self.names.get_mut(label) {
                if let Some(sender) = impostor(&self.endpoints, frame, records, label, &name.claim) {
                    name.defend(records, sender, now);
                    continue;
                }
                name.on_response(records, frame, now, &mut self.outbox);
            }
            if is_on_link {
                self.cache.insert(label, records, now);
            }
        }
    }

    fn on_query(&mut self, frame: &UdpFrame<'_>, received: &Received, now: Duration) {
        let mut handled = BTreeSet::new();
        for (label, records) in &received.proposed {
            // An impostor's probe is answered like any question, which makes its responder choose another name.
            if let Some(name) = self.names.get_mut(label)
                && (received.is_from_trunkline()
                    || impostor(&self.endpoints, frame, records, label, &name.claim).is_none())
            {
                let needs_answer = name.on_probe(records, (frame, received), now, &mut self.outbox);
                if !needs_answer {
                    handled.insert(label);
                }
            }
        }

        let is_on_link = self.is_on_link(frame);
        for question in &received.questions {
            if handled.contains(&question.label) {
                continue;
            }
            let Some(name) = self.names.get_mut(&question.label) else { continue };
            let is_answered = name.answer(question, (frame, received), is_on_link, now, &mut self.outbox);
            if is_answered {
                handled.insert(&question.label);
            }
        }
    }

    /// Answers an ordinary resolver, which reads only one response (section 6.7).
    fn on_legacy_query(&mut self, frame: &UdpFrame<'_>, received: &Received, now: Duration) {
        if !self.is_on_link(frame) {
            return;
        }

        for question in &received.questions {
            let Some(name) = self.names.get(&question.label) else { continue };
            if name.is_held() && self.outbox.admit_reply(frame.source.ip(), now) {
                let response = message::legacy_response(received.id, question, &name.claim.addresses);
                return self.outbox.reply(&name.claim.sender, frame, response);
            }
        }
    }

    /// Returns whether the source is in the network's subnets. A response to another could be routed to a victim.
    fn is_on_link(&self, frame: &UdpFrame<'_>) -> bool {
        let source = frame.source.ip();
        let is_link_local = match source {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        let is_neighbor = self.subnets.iter().any(|subnet| subnet.contains(&source) && subnet.broadcast() != source);
        !frame.source_mac.is_multicast() && (is_link_local || is_neighbor)
    }

    /// Returns the addresses of `label` if this host holds it.
    pub fn held(&self, label: &str) -> Option<Vec<IpAddr>> {
        let name = self.names.get(label)?;
        name.is_held().then(|| name.claim.addresses.iter().copied().collect())
    }

    /// Starts or continues a lookup for the container `client`. Repeat the call while the result is pending.
    pub fn resolve(&mut self, question: &LocalQuestion, client: &Sender, now: Duration) -> Resolution {
        match self.names.get(&question.label) {
            Some(name) if name.is_held() => Resolution::Found(name.claim.addresses.iter().copied().collect()),
            _ if self.outbox.link.is_none() => Resolution::Missing,
            // A container that has just started is about to have the name.
            Some(name) if name.rival.is_none() => Resolution::Pending,
            _ => self.cache.resolve(question, client, now, &mut self.outbox),
        }
    }

    /// Records that unicast DNS has `label`, so that a query for its other IP family does not wait for the LAN.
    pub fn note_unicast(&mut self, label: &str, now: Duration) {
        self.cache.note_unicast(label, now);
    }

    /// Records that unicast DNS no longer has `label`, so that the LAN is asked again.
    pub fn forget_unicast(&mut self, label: &str) {
        self.cache.forget_unicast(label);
    }

    /// Returns whether unicast DNS has recently had `label`.
    pub fn is_unicast(&self, label: &str, now: Duration) -> bool {
        self.cache.is_unicast(label, now)
    }

    /// Returns the state of the names of each local endpoint.
    pub fn statuses(&self) -> Vec<MdnsStatus> {
        self.endpoints
            .iter()
            .filter(|endpoint| endpoint.local.is_some())
            .map(|endpoint| self.status(endpoint))
            .collect()
    }

    fn status(&self, endpoint: &DnsEndpoint) -> MdnsStatus {
        let mut status = MdnsStatus { endpoint: endpoint.id.clone(), held: Vec::new(), conflicts: Vec::new() };
        for wanted in endpoint.mdns.iter().flat_map(|mdns| &mdns.names) {
            let Some(name) = self.names.get(&wanted.label) else { continue };
            let is_member = name.claim.endpoints.contains(&endpoint.id);
            let holder = if is_member { name.rival } else { name.rival.or(name.claim.addresses.first().copied()) };

            if let Some(holder) = holder {
                status.conflicts.push((wanted.label.clone(), holder));
            } else if is_member && name.is_held() {
                status.held.push(wanted.label.clone());
                if let Some((impostor, _)) = name.impostor {
                    status.conflicts.push((wanted.label.clone(), impostor));
                }
            }
        }
        status
    }
}

/// Returns an address of the container that sent `records`, if it has no right to `label`. Only devices and other hosts
/// can take a name, and any container can send these messages, even without a capability.
fn impostor(
    endpoints: &[DnsEndpoint],
    frame: &UdpFrame<'_>,
    records: &BTreeMap<IpAddr, u32>,
    label: &str,
    claim: &Claim,
) -> Option<IpAddr> {
    // Only the records reveal the origin of a reflected message, or of one from an ipvlan link-local address.
    let is_target = |endpoint: &&DnsEndpoint| endpoint.addresses.iter().any(|address| records.contains_key(address));
    let sender = endpoints.iter().find(|endpoint| is_sender(endpoint, frame));
    let sender = sender.or_else(|| endpoints.iter().find(is_target))?;
    let names = &sender.mdns.as_ref()?.names;
    let has_right = if sender.local.is_some() {
        claim.endpoints.contains(&sender.id)
    } else {
        // Its host sends from its addresses, and may know its names before this host does.
        names.is_empty() || names.iter().any(|name| name.label == label)
    };
    if has_right { None } else { sender.addresses.first().copied() }
}

fn is_sender(endpoint: &DnsEndpoint, frame: &UdpFrame<'_>) -> bool {
    if let Some(mac) = endpoint.mdns.as_ref().and_then(|mdns| mdns.mac) {
        return mac == frame.source_mac;
    }
    let unpublished = endpoint.local.iter().flat_map(|local| &local.sources);
    endpoint.addresses.iter().chain(unpublished).any(|address| *address == frame.source.ip())
}

/// Returns a random wait before the first probe, which keeps hosts that boot together apart (section 8.1).
fn probe_delay(state: &mut u64) -> Duration {
    // The generator of Knuth's MMIX, whose high bits are the best.
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    PROBE_INTERVAL * (*state >> 56) as u32 / 256
}
