//! Concurrency limits that keep one container or network from starving the others.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// The party that an operation is charged to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Account {
    /// The client's network, or `None` for the host and its LAN.
    pub(crate) network: Option<String>,
    /// One fixed address of the client. It is `None` for all unknown senders on a network, who share one account.
    pub(crate) client: Option<IpAddr>,
}

/// Shares a fixed number of permits between networks and their clients.
///
/// A client gets a permit only while it and its network together hold fewer than are free, like the dynamic thresholds
/// of a switch's shared buffer. One client can therefore take a third of the free permits, and one network half.
#[derive(Debug)]
pub(crate) struct Quota(Mutex<Usage>);

#[derive(Debug, Default)]
struct Usage {
    free: usize,
    by_network: HashMap<Option<String>, usize>,
    by_account: HashMap<Account, usize>,
    turns: HashMap<Account, Arc<tokio::sync::Mutex<()>>>,
}

/// A permit for one operation, released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    quota: Arc<Quota>,
    account: Account,
    /// The lock with which all operations of the account take turns.
    pub(crate) turn: Arc<tokio::sync::Mutex<()>>,
}

impl Quota {
    pub(crate) fn new(permits: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Usage { free: permits, ..Usage::default() })))
    }

    /// Acquires a permit. Returns `None` if `account` has used up its share.
    pub(crate) fn take(self: &Arc<Self>, account: Account) -> Option<Permit> {
        let mut usage = self.0.lock();
        let held_by_network = usage.by_network.get(&account.network).copied().unwrap_or(0);
        let held_by_account = usage.by_account.get(&account).copied().unwrap_or(0);
        if held_by_network + held_by_account >= usage.free {
            return None;
        }

        usage.free -= 1;
        *usage.by_network.entry(account.network.clone()).or_default() += 1;
        *usage.by_account.entry(account.clone()).or_default() += 1;
        let turn = Arc::clone(usage.turns.entry(account.clone()).or_default());
        Some(Permit { quota: Arc::clone(self), account, turn })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut usage = self.quota.0.lock();
        usage.free += 1;
        decrement(&mut usage.by_network, &self.account.network);
        decrement(&mut usage.by_account, &self.account);
        if !usage.by_account.contains_key(&self.account) {
            usage.turns.remove(&self.account);
        }
    }
}

fn decrement<K: Eq + Hash>(counts: &mut HashMap<K, usize>, key: &K) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => {
            counts.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_clients_leave_permits_for_other_clients_and_networks() {
        let quota = Quota::new(300);
        let take_all = |network: &str, client: u8| -> Vec<Permit> {
            let account = Account { network: Some(network.into()), client: Some([10, 0, 0, client].into()) };
            std::iter::from_fn(|| quota.take(account.clone())).collect()
        };
        let first = take_all("evil", 0);
        assert_eq!(first.len(), 100);
        let rest: Vec<Permit> = (1..=255).flat_map(|client| take_all("evil", client)).collect();
        assert_eq!(rest.len(), 50);
        assert_eq!(take_all("good", 0).len(), 50);
        drop((first, rest));
        let usage = quota.0.lock();
        assert_eq!((usage.free, usage.by_network.len(), usage.by_account.len()), (300, 0, 0));
        assert!(usage.turns.is_empty());
    }
}
