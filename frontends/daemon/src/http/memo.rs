//! A cached value that concurrent requests compute only once.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A value that is valid until it expires or its version changes.
#[derive(Debug)]
pub(crate) struct Memo<T>(Mutex<Option<Entry<T>>>);

#[derive(Debug)]
struct Entry<T> {
    value: T,
    version: u64,
    expires: Instant,
}

impl<T> Default for Memo<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T: Clone> Memo<T> {
    /// Returns the cached value, or calls `compute` for a new value and its lifetime. Other callers wait for it.
    pub(crate) fn get(&self, version: u64, compute: impl FnOnce() -> (T, Duration)) -> T {
        let mut entry = self.0.lock();
        if let Some(cached) = entry.as_ref()
            && cached.version == version
            && Instant::now() < cached.expires
        {
            return cached.value.clone();
        }

        let (value, lifetime) = compute();
        *entry = Some(Entry { value: value.clone(), version, expires: Instant::now() + lifetime });
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_recomputed_only_after_expiry_or_a_new_version() {
        let memo = Memo::default();
        let hour = Duration::from_hours(1);
        assert_eq!(memo.get(1, || ("first", hour)), "first");
        assert_eq!(memo.get(1, || ("unused", hour)), "first");
        assert_eq!(memo.get(2, || ("second", Duration::ZERO)), "second");
        assert_eq!(memo.get(2, || ("third", hour)), "third");
    }
}
