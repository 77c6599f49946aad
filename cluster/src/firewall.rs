//! Decides who may open a connection to this host's etcd.
//!
//! These are the members, at their addresses in the directory and at those from which they really connect, and for a
//! short time the hosts that test the ports before they become members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::{StoreAccess, StoreFirewall};

use crate::state::State;
use crate::trust::Serial;
use crate::{PEER_PORT, STORE_PORT};

/// How long a candidate is admitted. It covers the time until all members have the directory that lists it.
const CANDIDATE_TIME: Duration = Duration::from_secs(60);

/// The firewall in front of etcd.
pub(crate) struct Firewall {
    table: Arc<StoreFirewall>,
    /// The address of each candidate, and when it was admitted.
    candidates: BTreeMap<Serial, (IpAddr, Instant)>,
    applied: Option<StoreAccess>,
}

impl Firewall {
    pub(crate) fn new(table: Arc<StoreFirewall>) -> Self {
        Self { table, candidates: BTreeMap::new(), applied: None }
    }

    /// Adds a candidate, which the next [`Self::sync`] admits.
    pub(crate) fn add_candidate(&mut self, serial: Serial, address: IpAddr) {
        self.candidates.insert(serial, (address, Instant::now()));
    }

    /// Updates the table if this host is a member. `users` are the IDs of the local users that may connect.
    pub(crate) fn sync(&mut self, state: &State, users: BTreeSet<u32>) {
        self.candidates.retain(|serial, (_, since)| {
            since.elapsed() < CANDIDATE_TIME && state.roster.get(serial).is_none_or(|host| !host.revoked)
        });
        if state.own_member().is_none() || state.authority.is_none() {
            return;
        }

        let mut members: BTreeSet<IpAddr> = self.candidates.values().map(|(address, _)| *address).collect();
        for member in &state.directory.members {
            members.extend([member.address, state.address_of(member)]);
            members.extend(state.sources.get(&member.serial));
        }
        self.apply(StoreAccess { ports: [STORE_PORT, PEER_PORT].into(), members, users });
    }

    /// Removes the table. etcd must have stopped.
    pub(crate) fn remove(&mut self) {
        self.apply(StoreAccess::default());
    }

    /// etcd runs even after a failure, because it still authenticates its clients. The engine retries and reports it.
    fn apply(&mut self, access: StoreAccess) {
        if self.applied.as_ref() == Some(&access) {
            return;
        }
        if let Err(error) = self.table.set(&access) {
            tracing::warn!(%error, "failed to update the firewall rules for etcd; will retry");
        }
        self.applied = Some(access);
    }
}
