//! IGMP and MLD snooping for one overlay (RFC 4541), without I/O.
//!
//! Membership reports cross the overlay like other frames, so each host learns the members from the containers
//! themselves. Whenever it may have missed a report, it floods until the members have answered its queries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use model::MacAddr;

use super::members::{MAX_ENTRIES, Members};
use super::{Entry, is_flooded};

/// The time between periodic queries. One host sends them for the whole network.
pub const QUERY_INTERVAL: Duration = Duration::from_secs(60);

/// The number of queries after which the members count as known, in case some are lost.
const LEARNING_QUERIES: u8 = 3;

/// The time between those queries, which is also the time that members have to respond.
const LEARNING_INTERVAL: Duration = Duration::from_secs(1);

/// The time that members have to respond to a periodic query (RFC 3376 section 8.3).
const RESPONSE_TIME: Duration = Duration::from_secs(10);

/// How long reports are ignored after an overload.
const OVERLOAD_PAUSE: Duration = Duration::from_secs(30);

/// The receivers of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audience {
    /// All endpoints on the network.
    All,
    /// The endpoints behind this VTEP, which is new. So are this host's endpoints to that host, and it may have queried
    /// them before this host could send it their reports.
    NewHost(IpAddr),
}

/// A series of queries, until whose end the members in its audience are not known.
#[derive(Debug)]
struct Learning {
    due: Duration,
    queries_left: u8,
}

/// The snooping state of one overlay. Times are measured from any fixed instant.
#[derive(Debug)]
pub struct Snooper {
    members: Members,
    hosts: BTreeSet<IpAddr>,
    learning: BTreeMap<Audience, Learning>,
    /// The time of the latest periodic query from any host.
    last_query: Duration,
    delay: Duration,
    is_overloaded: bool,
    is_changed: bool,
}

impl Snooper {
    /// Creates a snooper that knows no members.
    ///
    /// It sends a periodic query only if no other host has sent one for [`QUERY_INTERVAL`] plus `delay`. Different
    /// delays therefore elect one querier.
    pub fn new(now: Duration, delay: Duration) -> Self {
        let learning = BTreeMap::from([(Audience::All, Learning { due: now, queries_left: LEARNING_QUERIES })]);
        Self {
            members: Members::default(),
            hosts: BTreeSet::new(),
            learning,
            last_query: now,
            delay,
            is_overloaded: false,
            is_changed: true,
        }
    }

    /// Starts over because reports may have been lost.
    pub fn relearn(&mut self, now: Duration) {
        *self = Self { hosts: std::mem::take(&mut self.hosts), ..Self::new(now, self.delay) };
    }

    /// Gives up for a while, because the reports are too many to process.
    pub fn overload(&mut self, now: Duration) {
        self.relearn(now + OVERLOAD_PAUSE);
        self.is_overloaded = true;
    }

    /// Returns whether the latest attempt to learn the members ended in an overload.
    pub fn is_overloaded(&self) -> bool {
        self.is_overloaded
    }

    /// Returns whether reports are of use, which they are except during the pause after an overload.
    pub fn is_listening(&self, now: Duration) -> bool {
        let is_paused =
            self.learning.get(&Audience::All).is_some_and(|all| all.queries_left == LEARNING_QUERIES && all.due > now);
        !is_paused
    }

    /// Sets the other hosts on the network. Call it whenever an endpoint on any of them has changed.
    pub fn set_hosts(&mut self, now: Duration, hosts: &BTreeSet<IpAddr>) {
        let all_is_ahead = self.learning.get(&Audience::All).is_some_and(|all| all.queries_left == LEARNING_QUERIES);
        if !all_is_ahead {
            for host in hosts.difference(&self.hosts) {
                self.learning.insert(Audience::NewHost(*host), Learning { due: now, queries_left: LEARNING_QUERIES });
            }
        }

        self.hosts.clone_from(hosts);
        self.is_changed = true;
    }

    /// Records that `station` has joined or left `group`. `is_located` says whether the station's host is known.
    pub fn handle_report(&mut self, now: Duration, station: MacAddr, group: IpAddr, joins: bool, is_located: bool) {
        if is_flooded(group) || !self.is_listening(now) {
            return;
        }

        self.is_changed |=
            if joins { self.members.join(station, group, is_located) } else { self.members.leave(station, group) };
        if self.members.len() > MAX_ENTRIES {
            self.overload(now);
        }
    }

    /// Records a query to all endpoints.
    pub fn handle_query(&mut self, now: Duration) {
        // Queries in quick succession, as from hosts that are starting, count as one.
        if now.saturating_sub(self.last_query) >= QUERY_INTERVAL / 2 {
            self.last_query = now;
            self.is_changed |= self.members.age();
        }
    }

    /// Returns the queries that are due, each with the time that its audience has to respond.
    pub fn poll(&mut self, now: Duration) -> Vec<(Audience, Duration)> {
        let before = self.learning.len();
        self.learning.retain(|_, learning| learning.due > now || learning.queries_left > 0);
        self.is_changed |= self.learning.len() != before;

        let mut queries = Vec::new();
        for (audience, learning) in &mut self.learning {
            if learning.due > now {
                continue;
            }
            queries.push((*audience, LEARNING_INTERVAL));
            learning.queries_left -= 1;

            // After the last query, allow for the delay of the responses.
            let wait = if learning.queries_left == 0 { LEARNING_INTERVAL * 3 / 2 } else { LEARNING_INTERVAL };
            learning.due = now + wait;
        }

        if self.next_query().is_some_and(|due| due <= now) {
            self.handle_query(now);
            queries.push((Audience::All, RESPONSE_TIME));
        }
        queries
    }

    /// Returns when to call [`Self::poll`] next.
    pub fn deadline(&self) -> Option<Duration> {
        self.learning.values().map(|learning| learning.due).chain(self.next_query()).min()
    }

    fn next_query(&self) -> Option<Duration> {
        if self.hosts.is_empty() {
            return None;
        }
        Some(self.last_query + QUERY_INTERVAL + self.delay)
    }

    /// Returns whether the result of [`Self::entries`] may have changed since its latest call.
    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Returns the desired MDB entries, or `None` if all groups must be flooded. `locate` returns a station's VTEP.
    pub fn entries(&mut self, now: Duration, locate: impl Fn(MacAddr) -> Option<IpAddr>) -> Option<BTreeSet<Entry>> {
        self.is_changed = false;
        if self.learning.contains_key(&Audience::All) {
            return None;
        }

        let unknown =
            self.hosts.iter().copied().filter(|host| self.learning.contains_key(&Audience::NewHost(*host))).collect();
        let entries = self.members.entries(&self.hosts, &unknown, locate);
        if entries.is_some() {
            self.is_overloaded = false;
        } else {
            self.overload(now);
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::multicast::members::MAX_GROUPS_PER_STATION;

    const GROUP: [u8; 4] = [239, 1, 1, 1];

    /// A snooper with the hosts 1 and 2, each of which has the station with its number.
    struct Fixture {
        snooper: Snooper,
        now: Duration,
        located: BTreeSet<u8>,
    }

    impl Fixture {
        fn new() -> Self {
            let now = Duration::ZERO;
            let mut fixture = Self { snooper: Snooper::new(now, now), now, located: BTreeSet::new() };
            fixture.set_hosts(&[1, 2]);
            assert_eq!((fixture.wait(2), fixture.receivers(GROUP)), (2, None));
            assert_eq!((fixture.wait(3), fixture.receivers(GROUP)), (1, Some(vec![])));
            fixture
        }

        fn set_hosts(&mut self, hosts: &[u8]) {
            self.located = hosts.iter().copied().collect();
            self.snooper.set_hosts(self.now, &hosts.iter().map(|n| [192, 168, 0, *n].into()).collect());
        }

        /// Advances the time, and returns the number of queries.
        fn wait(&mut self, seconds: u32) -> usize {
            let step = |_| {
                self.now += Duration::from_secs(1);
                self.snooper.poll(self.now).len()
            };
            (0..seconds).map(step).sum()
        }

        fn report(&mut self, station: u8, group: [u8; 4], joins: bool) {
            let is_located = self.located.contains(&station);
            self.snooper.handle_report(self.now, MacAddr([2, 0, 0, 0, 0, station]), group.into(), joins, is_located);
        }

        /// Looks up a group as the kernel does.
        fn receivers(&mut self, group: [u8; 4]) -> Option<Vec<u8>> {
            let locate = |mac: MacAddr| self.located.get(&mac.0[5]).map(|n| [192, 168, 0, *n].into());
            let entries = self.snooper.entries(self.now, locate)?;
            let key = [group, [0; 4]].into_iter().map(|key| Some(IpAddr::from(key)));
            let key = key.into_iter().find(|key| entries.iter().any(|entry| entry.group == *key)).unwrap();
            let host = |entry: &Entry| if let IpAddr::V4(vtep) = entry.vtep { vtep.octets()[3] } else { 0 };
            Some(entries.iter().filter(|entry| entry.group == key).map(host).filter(|host| *host != 0).collect())
        }
    }

    #[test]
    fn membership_lasts_while_queries_are_answered() {
        let mut fixture = Fixture::new();
        fixture.report(2, GROUP, true);
        for _ in 0..10 {
            fixture.report(1, GROUP, true);
            assert_eq!(fixture.wait(60), 1);
        }
        assert_eq!(fixture.receivers(GROUP), Some(vec![1]));
        fixture.report(1, GROUP, false);
        assert_eq!(fixture.receivers(GROUP), Some(vec![]));
    }

    #[test]
    fn membership_survives_a_frozen_daemon_and_a_burst_of_queries() {
        let mut fixture = Fixture::new();
        fixture.report(1, GROUP, true);
        fixture.now += Duration::from_hours(1);
        for _ in 0..100 {
            fixture.snooper.handle_query(fixture.now);
        }
        assert_eq!((fixture.wait(59), fixture.receivers(GROUP)), (0, Some(vec![1])));
    }

    #[test]
    fn member_on_unknown_host_is_flooded_but_removed_member_is_not() {
        let mut fixture = Fixture::new();
        fixture.report(3, GROUP, true);
        assert_eq!(fixture.receivers(GROUP), Some(vec![1, 2]));
        fixture.set_hosts(&[1, 2, 3]);
        assert_eq!(fixture.receivers(GROUP), Some(vec![3]));
        fixture.set_hosts(&[1, 2]);
        assert_eq!(fixture.receivers(GROUP), Some(vec![]));
    }

    #[test]
    fn new_host_gets_all_groups_until_it_was_queried() {
        let mut fixture = Fixture::new();
        fixture.report(1, GROUP, true);
        fixture.set_hosts(&[1, 2, 3]);
        assert_eq!((fixture.receivers(GROUP), fixture.receivers([239, 9, 9, 9])), (Some(vec![1, 3]), Some(vec![3])));
        assert_eq!((fixture.wait(5), fixture.receivers(GROUP)), (3, Some(vec![1])));
    }

    #[test]
    fn limits_cause_more_copies_instead_of_fewer() {
        let mut fixture = Fixture::new();
        let join_many = |fixture: &mut Fixture, station| {
            for [high, low] in (0..=MAX_GROUPS_PER_STATION as u16).map(u16::to_be_bytes) {
                fixture.report(station, [239, 2, high, low], true);
            }
        };
        join_many(&mut fixture, 2);
        assert_eq!(fixture.receivers(GROUP), Some(vec![2]));
        for station in 3..100 {
            join_many(&mut fixture, station);
        }
        assert!(fixture.receivers(GROUP).is_none());
        assert!(fixture.snooper.is_overloaded());
        assert_eq!((fixture.wait(29), fixture.wait(10), fixture.receivers(GROUP)), (0, 3, Some(vec![])));
        assert!(!fixture.snooper.is_overloaded());
    }
}
