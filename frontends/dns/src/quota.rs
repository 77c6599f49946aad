//! Global and per-client concurrency limits, which stop one container from starving the others.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

/// Counts in-flight operations per client address and enforces limits on them.
#[derive(Debug)]
pub(crate) struct Quota {
    max_total: usize,
    max_per_client: usize,
    in_flight: Mutex<HashMap<IpAddr, usize>>,
}

/// A permit for one in-flight operation, released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    quota: Arc<Quota>,
    client: IpAddr,
}

impl Quota {
    pub(crate) fn new(max_total: usize, max_per_client: usize) -> Arc<Self> {
        Arc::new(Self { max_total, max_per_client, in_flight: Mutex::default() })
    }

    /// Acquires a permit for `client`. Returns `None` if the global or per-client limit is reached.
    pub(crate) fn take(self: &Arc<Self>, client: IpAddr) -> Option<Permit> {
        let mut in_flight = self.in_flight.lock();
        if in_flight.values().sum::<usize>() >= self.max_total
            || in_flight.get(&client).is_some_and(|count| *count >= self.max_per_client)
        {
            return None;
        }
        *in_flight.entry(client).or_default() += 1;
        Some(Permit { quota: Arc::clone(self), client })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut in_flight = self.quota.in_flight.lock();
        match in_flight.get_mut(&self.client) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(in_flight.remove(&self.client)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_enforces_per_client_and_total_limits() {
        let quota = Quota::new(3, 2);
        let [a, b, c] = [1, 2, 3].map(|n| IpAddr::from([10, 0, 0, n]));
        let first = quota.take(a);
        let second = quota.take(a);
        assert!(first.is_some() && second.is_some() && quota.take(a).is_none());
        let other = quota.take(b);
        assert!(other.is_some() && quota.take(c).is_none());
        drop(first);
        assert!(quota.take(c).is_some());
        drop((second, other));
        assert!(quota.in_flight.lock().is_empty());
    }
}
