//! Notices objects that the daemon repairs again and again, because another program keeps changing them.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use model::view::Finding;
use model::{FindingCode, Subject};
use parking_lot::Mutex;

/// The number of recent repairs that is reported. An audit repairs an object about once a minute.
const THRESHOLD: usize = 5;
const WINDOW_MINUTES: u64 = 10;
/// The time within which repairs of an object's entries probably have one cause, such as a flush.
const BURST: Duration = Duration::from_secs(10);

/// The time before and after a deliberate change in which repairs are part of that change.
const DELIBERATE: Duration = Duration::from_secs(3);

/// The recent repairs.
#[derive(Default)]
pub(crate) struct RepairLog {
    /// The times of the latest repairs, by the object's type and name.
    times: Mutex<BTreeMap<(Subject, String), VecDeque<Instant>>>,
    /// The time of the latest deliberate change.
    excused: Mutex<Option<Instant>>,
}

impl RepairLog {
    pub(crate) fn record(&self, object: Subject, name: &str) {
        self.insert(object, name, Instant::now(), Duration::ZERO);
    }

    /// Records the repair of one of an object's many entries. A burst of them counts once.
    pub(crate) fn record_entry(&self, object: Subject, name: &str) {
        self.insert(object, name, Instant::now(), BURST);
    }

    /// Disregards the repairs around now, because the user is removing a network or restarting an interface.
    pub(crate) fn excuse(&self) {
        let now = Instant::now();
        *self.excused.lock() = Some(now);
        for times in self.times.lock().values_mut() {
            times.retain(|time| now.saturating_duration_since(*time) >= DELIBERATE);
        }
    }

    fn insert(&self, object: Subject, name: &str, now: Instant, min_gap: Duration) {
        if self.excused.lock().is_some_and(|time| now.saturating_duration_since(time) < DELIBERATE) {
            return;
        }

        let mut log = self.times.lock();
        log.retain(|_, times| times.back().is_some_and(|latest| is_recent(*latest, now)));

        let times = log.entry((object, name.to_owned())).or_default();
        if times.back().is_some_and(|latest| now.saturating_duration_since(*latest) < min_gap) {
            return;
        }
        times.push_back(now);
        if times.len() > THRESHOLD {
            times.pop_front();
        }
    }

    /// Returns one finding for each type of object, because one program usually changes all of them.
    pub(crate) fn findings(&self, now: Instant) -> Vec<Finding> {
        let log = self.times.lock();
        let mut repeated: BTreeMap<Subject, Vec<&str>> = BTreeMap::new();
        for ((object, name), times) in &*log {
            if times.iter().filter(|time| is_recent(**time, now)).count() == THRESHOLD {
                repeated.entry(*object).or_default().push(name);
            }
        }

        let problem = format!(
            "repaired at least {THRESHOLD} times in {WINDOW_MINUTES} minutes; hint: find the program that keeps \
             changing it, such as a DHCP client, a network manager or a firewall script"
        );
        repeated
            .into_iter()
            .map(|(object, names)| Finding::new(FindingCode::RepairedRepeatedly, object, names.join(", "), &problem))
            .collect()
    }
}

fn is_recent(time: Instant, now: Instant) -> bool {
    now.saturating_duration_since(time).as_secs() < WINDOW_MINUTES * 60
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_counts_once() {
        let log = RepairLog::default();
        let mut now = Instant::now();
        for _ in 0..THRESHOLD {
            assert_eq!(log.findings(now), []);
            now += BURST;
            for _ in 0..100 {
                log.insert(Subject::Overlay, "app", now, BURST);
            }
        }
        assert_eq!(log.findings(now).len(), 1);
    }

    #[test]
    fn only_frequent_and_recent_repairs_are_reported() {
        let log = RepairLog::default();
        log.record(Subject::Link, "once");
        for _ in 0..THRESHOLD {
            assert_eq!(log.findings(Instant::now()), []);
            log.record(Subject::Link, "often");
        }
        assert_eq!(log.findings(Instant::now())[0].name, "often");
        assert_eq!(log.findings(Instant::now() + Duration::from_secs(WINDOW_MINUTES * 60)), []);
    }
}
