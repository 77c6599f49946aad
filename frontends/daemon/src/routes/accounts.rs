//! Looks up the users of the rootless socket. Any user can cause a lookup, so they are cached and run one at a time.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use model::rootless::Account;
use parking_lot::Mutex;

use crate::http::response::ApiError;

/// How long a change to a user's groups can go unnoticed.
const LIFETIME: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Cache {
    /// The accounts by user ID, each with its expiry.
    accounts: Mutex<BTreeMap<u32, (Account, Instant)>>,
    /// Held during a lookup. The users that are cached do not wait for it.
    lookup: Mutex<()>,
}

impl Cache {
    fn get(
        &self,
        uid: u32,
        now: Instant,
        look_up: impl FnOnce(u32) -> Result<Account, ApiError>,
    ) -> Result<Account, ApiError> {
        if let Some(account) = self.cached(uid, now) {
            return Ok(account);
        }

        let _lookup = self.lookup.lock();
        if let Some(account) = self.cached(uid, now) {
            return Ok(account);
        }
        let account = look_up(uid)?;

        let mut accounts = self.accounts.lock();
        accounts.retain(|_, (_, expiry)| now < *expiry);
        accounts.insert(uid, (account.clone(), now + LIFETIME));
        Ok(account)
    }

    fn cached(&self, uid: u32, now: Instant) -> Option<Account> {
        let accounts = self.accounts.lock();
        let (account, expiry) = accounts.get(&uid)?;
        (now < *expiry).then(|| account.clone())
    }
}

pub(crate) fn system_account(uid: u32) -> Result<Account, ApiError> {
    static CACHE: LazyLock<Cache> = LazyLock::new(Cache::default);
    CACHE.get(uid, Instant::now(), look_up)
}

/// Asks id(1), because a static binary cannot load the NSS modules that serve LDAP and other directories.
fn look_up(uid: u32) -> Result<Account, ApiError> {
    Ok(Account { uid, name: run_id("-unz", uid)?.pop(), groups: run_id("-Gnz", uid)? })
}

/// Returns the NUL-terminated names that id(1) prints. An unknown user has none.
fn run_id(flags: &str, uid: u32) -> Result<Vec<String>, ApiError> {
    let output = kernel::child::output(Command::new("id").args([flags, &uid.to_string()]), &[], kernel::child::TIMEOUT)
        .map_err(|error| ApiError::internal(format!("failed to run id: {error}")))?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.split_terminator('\0').map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(cache: &Cache, lookups: &Mutex<Vec<u32>>, uid: u32, now: Instant) {
        let found = cache.get(uid, now, |uid| {
            assert!(cache.lookup.is_locked());
            lookups.lock().push(uid);
            Ok(Account { uid, ..Account::default() })
        });
        assert_eq!(found.unwrap().uid, uid);
    }

    #[test]
    fn flood_of_requests_causes_one_lookup_per_user_and_lifetime() {
        let cache = Cache::default();
        let lookups = Mutex::default();
        let now = Instant::now();
        std::thread::scope(|scope| {
            for _ in 0..16 {
                scope.spawn(|| request(&cache, &lookups, 1, now));
            }
        });
        request(&cache, &lookups, 2, now);
        request(&cache, &lookups, 1, now + LIFETIME);

        assert_eq!(*lookups.lock(), [1, 2, 1]);
        assert_eq!(cache.accounts.lock().len(), 1);
    }
}
