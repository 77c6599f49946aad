//! The rules for claims. A client has the claim of every address in its records, for as long as they exist.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::{Endpoint, HostId, NetworkId};
use store::{Change, Entry, Error};

use super::{Review, Verdict, parse};
use crate::cluster::epoch::epoch_keys;
use crate::cluster::epoch::epoch_keys::{CURRENT, Epoch};
use crate::schema;
use crate::schema::claim_record::Claim;
use crate::schema::host_addresses::HostAccessRecord;
use crate::schema::{claim_record, host_addresses, keys};

/// How many of a client's records may have one address. An obsolete record can briefly coexist with its successor.
const MAX_USERS: usize = 2;

/// An endpoint or a host's access to a network, reduced to what its claims depend on.
struct Holder {
    network: NetworkId,
    addresses: Vec<IpAddr>,
    is_host_access: bool,
}

impl Holder {
    fn read(key: &str, value: &[u8]) -> Option<Self> {
        if let Some((network, _)) = host_addresses::parse_key(key) {
            return Some(Self {
                network,
                addresses: parse::<HostAccessRecord>(value)?.addresses,
                is_host_access: true,
            });
        }
        if !key.starts_with(schema::ENDPOINTS) {
            return None;
        }

        let Endpoint { network, ep_iface, .. } = parse(value)?;
        Some(Self { network, addresses: ep_iface.addresses().map(|a| a.addr()).collect(), is_host_access: false })
    }
}

impl Review<'_> {
    /// Makes the transaction claim the addresses of its records, unless the client has them, so that the rules for
    /// claims decide who may use them. A host that restores its records sometimes writes the claims separately.
    pub(super) fn add_claims(&mut self) -> Result<(), Error> {
        let mut needed = BTreeSet::new();
        for (record, value) in self.puts("") {
            let Some(holder) = Holder::read(&record, &value) else { continue };
            for key in self.claims(&holder)? {
                if !needed.insert(key.clone()) {
                    return Err(used_twice(&key));
                }

                let is_held = self.after(&key)?.is_some_and(|value| claim_record::belongs_to(&value, self.host));
                if holder.is_host_access {
                    self.put(key, host_addresses::owner(&holder.network, self.host));
                } else if !is_held {
                    self.put(key, Claim::new(self.host).value());
                }
            }
        }

        for (key, value) in self.puts(schema::CLAIMS) {
            let Some(mut new) = Claim::read(&value) else { continue };
            if new.is_in_ledger_of(self.host) {
                let old = self.record_before::<Claim>(&key)?;
                new.reviewed = old.is_none_or(|old| old.reviewed || !old.is_in_ledger_of(self.host));
            }
            // To recall an address, a client rewrites another host's claim. The review compares only the fields that it
            // knows, so serialize the claim again, which drops any others that the client has added.
            self.put(key, new.value());
        }
        Ok(())
    }

    /// Updates the lists of the endpoints that use each claim, so that its release needs no search.
    pub(super) fn list_users(&mut self) -> Result<(), Error> {
        let mut changed: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for change in self.txn.changes.clone() {
            let record = change.key();
            if !keys::endpoint_id(record).is_some_and(|id| id.is_on(self.host)) {
                continue;
            }

            let versions = [self.before(record)?.map(|old| old.value), self.after(record)?];
            for holder in versions.iter().flatten().filter_map(|value| Holder::read(record, value)) {
                for key in self.claims(&holder)? {
                    changed.entry(key).or_default().insert(record.to_owned());
                }
            }
        }

        for (key, records) in changed {
            let list = claim_record::users_key(self.host, &key);
            let listed: BTreeSet<String> = self.record_before(&list)?.unwrap_or_default();
            let users = self.users_among(&key, &listed | &records)?;
            if users.len() > MAX_USERS {
                return Err(used_twice(&key));
            }

            if users.is_empty() {
                self.txn.changes.push(Change::Delete(list));
            } else if users != listed {
                self.put(list, schema::json(&users));
            }
        }
        Ok(())
    }

    pub(super) fn allows_claim(&mut self, key: &str, new: Option<&[u8]>) -> Verdict {
        let new = new.and_then(Claim::read);
        let Some(entry) = self.before(key)? else { return Ok(new.is_none_or(|new| new.host == *self.host)) };
        let Some(old) = Claim::read(&entry.value) else { return Ok(false) };

        match new {
            // A client may write another host's claim only to change its recall, which asks for the address. That host
            // decides whether to give it up.
            Some(new) if new.host != *self.host => return Ok(Claim { recall: old.recall, ..new } == old),
            Some(new) if old.host == *self.host && old.host_access == new.host_access => return Ok(true),
            _ => {}
        }
        if self.stays_in_use(key, &old)? {
            return Ok(false);
        }
        if old.host == *self.host || old.host_access.is_some() || self.before(&schema::known_key(&old.host))?.is_none()
        {
            return Ok(true);
        }

        let has_failover = self.has_failover(key)?;
        self.may_take_over(&entry, &old.host, has_failover)
    }

    /// Returns whether the claim `key` may fail over.
    ///
    /// Networks on one LAN share their claims, so a client could add one with `failover` to take addresses from the
    /// others. The option of a client's network therefore counts only if all of these networks have it.
    fn has_failover(&mut self, key: &str) -> Verdict {
        let mut networks = self.networks()?;
        networks.retain(|network| schema::claimed(key, std::iter::once(network)).is_some());

        let (with, without): (Vec<_>, Vec<_>) = networks.iter().partition(|network| network.settings.failover);
        Ok(with.iter().any(|network| network.client.is_none() || without.is_empty()))
    }

    /// Returns whether a record of the owner of the claim `key` still has its address after the transaction.
    fn stays_in_use(&mut self, key: &str, old: &Claim) -> Verdict {
        let list = claim_record::users_key(&old.host, key);
        let mut candidates: BTreeSet<String> = self.record_before(&list)?.unwrap_or_default();
        if let Some(network) = &old.host_access {
            candidates.insert(host_addresses::key(network, &old.host));
        } else if !old.reviewed || old.host != *self.host {
            // Only reviews update the list of users, and members write their endpoints without one. The list may be
            // incomplete if the claim itself was not reviewed, or if its owner is another host, which may be a member
            // by now. Search the endpoints too.
            candidates.extend(self.search_users(key, &old.host)?);
        }
        Ok(!self.users_among(key, candidates)?.is_empty())
    }

    /// Returns those `records` that have the address of the claim `key` after the transaction.
    fn users_among(&mut self, key: &str, records: BTreeSet<String>) -> Result<BTreeSet<String>, Error> {
        let mut users = BTreeSet::new();
        for record in records {
            let Some(value) = self.after(&record)? else { continue };
            let is_user = match Holder::read(&record, &value) {
                Some(holder) => self.claims(&holder)?.iter().any(|own| own == key),
                None => true,
            };
            if is_user {
                users.insert(record);
            }
        }
        Ok(users)
    }

    /// Returns the keys of the endpoints of `host` that may have the address of `claim`.
    fn search_users(&mut self, claim: &str, host: &HostId) -> Result<BTreeSet<String>, Error> {
        let mut found = BTreeSet::new();
        let Some(address) = schema::parse_claim(claim) else { return Ok(found) };
        for Entry { key, value, .. } in self.list(schema::ENDPOINTS)? {
            if keys::endpoint_id(&key).is_some_and(|id| id.is_on(host))
                && Holder::read(&key, &value).is_none_or(|holder| holder.addresses.contains(&address))
            {
                found.insert(key);
            }
        }
        Ok(found)
    }

    /// Returns whether another host's `record` may be deleted: because `owner` has failed and the network has the
    /// `failover` option, or because the record is from a backup and `owner` has not confirmed it since.
    pub(super) fn may_take_over(&mut self, record: &Entry, owner: &HostId, has_failover: bool) -> Verdict {
        if has_failover && self.before(&schema::host_key(owner))?.is_none() {
            return Ok(true);
        }

        let current = self.before(CURRENT)?.filter(|current| record.revision < current.revision);
        let restored = current.and_then(|current| parse::<Epoch>(&current.value)).filter(|epoch| epoch.number > 1);
        let Some(confirmed) = restored.map(|epoch| epoch_keys::host_value(epoch.id, true)) else { return Ok(false) };
        Ok(self.before(&epoch_keys::host_key(owner))?.is_none_or(|state| state.value != confirmed.as_bytes()))
    }

    fn claims(&mut self, holder: &Holder) -> Result<Vec<String>, Error> {
        let Some(network) = self.network(&holder.network)? else { return Ok(Vec::new()) };
        let claimed = holder.addresses.iter().filter(|address| network.subnet_of(**address).is_some());
        Ok(claimed.map(|address| schema::claim_key(&network, *address)).collect())
    }
}

fn used_twice(claim: &str) -> Error {
    Error::Denied(format!("several records need {claim}"))
}
