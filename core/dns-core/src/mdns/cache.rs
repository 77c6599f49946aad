//! Looks up the addresses of other devices (RFC 6762 section 5), and remembers those that the LAN has announced.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use hickory_proto::rr::RecordType;

use super::message::{self, TTL};
use super::outbox::Outbox;
use super::{LocalQuestion, Sender};

const MAX_NAMES: usize = 1024;
const MAX_ADDRESSES: usize = 16;

/// The most names that were asked for within [`LOOKUP_MEMORY`], by one container and by all.
const MAX_LOOKUPS_PER_CLIENT: usize = 128;
const MAX_LOOKUPS: usize = 512;

/// The time before the only repetition of a query (section 5.2), and before the name counts as missing.
const REPEAT: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_millis(1400);

/// How long to wait for the other IP family, which some devices send in a separate response.
const FAMILY_TIMEOUT: Duration = Duration::from_millis(200);

/// The time after the start of a lookup during which the LAN is not asked again.
const LOOKUP_MEMORY: Duration = Duration::from_secs(5);

/// How long to remember that unicast DNS has a name.
const UNICAST_MEMORY: Duration = Duration::from_secs(600);

/// The age from which newer records replace an address. A set can span several packets (section 10.2).
const FLUSH_AGE: Duration = Duration::from_secs(1);

/// The state of a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resolution {
    /// The name has these addresses, perhaps none of them in the requested family.
    Found(Vec<IpAddr>),
    /// The LAN may still answer.
    Pending,
    /// No device has answered.
    Missing,
    /// The name belongs to a unicast zone.
    Unicast,
}

#[derive(Debug, Clone, Copy)]
struct Lifetime {
    received: Duration,
    expires: Duration,
}

#[derive(Debug)]
struct Lookup {
    client: Sender,
    started: Duration,
    is_repeated: bool,
    is_answered: bool,
}

#[derive(Debug, Default)]
pub(super) struct Cache {
    names: BTreeMap<String, BTreeMap<IpAddr, Lifetime>>,
    lookups: BTreeMap<String, Lookup>,
    /// The names that unicast DNS has, each with the time at which that is forgotten.
    unicast: BTreeMap<String, Duration>,
}

impl Cache {
    /// Records the addresses of `label` in a response. A TTL of 0 removes one.
    pub(super) fn insert(&mut self, label: &str, records: &BTreeMap<IpAddr, u32>, now: Duration) {
        let lookup = self.lookups.get_mut(label);
        if self.names.len() >= MAX_NAMES && !self.names.contains_key(label) {
            // A flood of announcements must not displace what containers ask for.
            if lookup.is_none() {
                return;
            }
            let oldest = self.names.iter().min_by_key(|(_, known)| known.values().map(|life| life.expires).max());
            if let Some(oldest) = oldest.map(|(label, _)| label.clone()) {
                self.names.remove(&oldest);
            }
        }

        let known = self.names.entry(label.to_owned()).or_default();
        for (address, ttl) in records.iter().filter(|(address, _)| is_usable(**address)) {
            known.remove(address);
            if *ttl == 0 {
                continue;
            }

            // Only one device can have a name, so this does not depend on the cache-flush bit.
            known.retain(|other, life| other.is_ipv6() != address.is_ipv6() || now < life.received + FLUSH_AGE);
            if known.len() < MAX_ADDRESSES {
                let expires = now + Duration::from_secs((*ttl).min(TTL).into());
                known.insert(*address, Lifetime { received: now, expires });
            }
        }

        if known.is_empty() {
            self.names.remove(label);
        } else if let Some(lookup) = lookup {
            lookup.is_answered = true;
        }
    }

    pub(super) fn note_unicast(&mut self, label: &str, now: Duration) {
        if self.unicast.len() >= MAX_NAMES {
            self.unicast.pop_first();
        }
        self.unicast.insert(label.to_owned(), now + UNICAST_MEMORY);
    }

    pub(super) fn forget_unicast(&mut self, label: &str) {
        self.unicast.remove(label);
    }

    pub(super) fn is_unicast(&self, label: &str, now: Duration) -> bool {
        self.unicast.get(label).is_some_and(|expires| now < *expires)
    }

    /// Returns the addresses of `label` that have not expired.
    pub(super) fn addresses(&self, label: &str, now: Duration) -> Vec<IpAddr> {
        let known = self.names.get(label).into_iter().flatten();
        known.filter(|(_, life)| now < life.expires).map(|(address, _)| *address).collect()
    }

    /// Starts or continues a lookup for the container `client`.
    pub(super) fn resolve(
        &mut self,
        LocalQuestion { label, is_ipv6 }: &LocalQuestion,
        client: &Sender,
        now: Duration,
        outbox: &mut Outbox,
    ) -> Resolution {
        let addresses = self.addresses(label, now);
        if addresses.iter().any(|address| address.is_ipv6() == *is_ipv6) {
            return Resolution::Found(addresses);
        }
        if addresses.is_empty() && self.is_unicast(label, now) {
            return Resolution::Unicast;
        }

        let has_expired =
            |lookup: &Lookup| lookup.is_answered && addresses.is_empty() && now >= lookup.started + TIMEOUT;
        if self.lookups.get(label).is_none_or(|lookup| now >= lookup.started + LOOKUP_MEMORY || has_expired(lookup)) {
            self.start(label, client, now, outbox);
        }

        let is_pending = self.advance(label, now, outbox);
        if is_pending {
            Resolution::Pending
        } else if addresses.is_empty() {
            Resolution::Missing
        } else {
            Resolution::Found(addresses)
        }
    }

    fn start(&mut self, label: &str, client: &Sender, now: Duration, outbox: &mut Outbox) {
        self.lookups.retain(|other, lookup| other != label && now < lookup.started + LOOKUP_MEMORY);
        let of_client = self.lookups.values().filter(|lookup| lookup.client == *client).count();
        if self.lookups.len() >= MAX_LOOKUPS || of_client >= MAX_LOOKUPS_PER_CLIENT {
            return;
        }

        let lookup = Lookup { client: *client, started: now, is_repeated: false, is_answered: false };
        self.lookups.insert(label.to_owned(), lookup);
        send_query(label, client, outbox);
    }

    /// Repeats the query if it is time to. Returns whether the lookup is still waiting.
    fn advance(&mut self, label: &str, now: Duration, outbox: &mut Outbox) -> bool {
        let Some(lookup) = self.lookups.get_mut(label) else { return false };
        let mut deadline = lookup.started + TIMEOUT;
        let live = self.names.get(label).into_iter().flat_map(BTreeMap::values).filter(|life| now < life.expires);
        if let Some(received) = live.map(|life| life.received).min() {
            deadline = deadline.min(received.max(lookup.started) + FAMILY_TIMEOUT);
        }
        if now >= deadline {
            return false;
        }

        if !lookup.is_repeated && now >= lookup.started + REPEAT {
            lookup.is_repeated = true;
            send_query(label, &lookup.client, outbox);
        }
        true
    }
}

fn send_query(label: &str, client: &Sender, outbox: &mut Outbox) {
    outbox.multicast(client, message::query(label, &[RecordType::A, RecordType::AAAA]));
}

/// Returns whether a device may have `address`. An IPv6 link-local address is useless without its interface, and the
/// IPv4 ones include this server and cloud metadata services.
fn is_usable(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local() || address.to_ipv4_mapped().is_some(),
    };
    !(is_special || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}
