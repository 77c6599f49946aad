//! The rules for the records of previous assignments. Such a hint belongs to the host that has claimed its addresses.

use ledger::PreviousAssignment;
use model::{HostId, Network};
use store::{Change, Error};

use super::{Review, Verdict, parse};
use crate::schema::claim_record::Claim;
use crate::schema::{self, hint_record, keys};

impl Review<'_> {
    /// Removes the changes to hints that the client may not make, because they must not fail a detach or a join.
    pub(super) fn drop_foreign_hints(&mut self) -> Result<(), Error> {
        for change in self.txn.changes.clone() {
            let key = change.key();
            if !key.starts_with(hint_record::PREVIOUS_ASSIGNMENTS) {
                continue;
            }

            let new = self.after(key)?;
            let is_optional = new.is_some() || self.detaches(None);
            if is_optional && !self.allows_hint(key, new.as_deref())? {
                self.txn.changes.retain(|other| other.key() != key);
            }
        }
        Ok(())
    }

    pub(super) fn allows_hint(&mut self, key: &str, new: Option<&[u8]>) -> Verdict {
        let Some((network, _)) = hint_record::parse_key(key) else { return Ok(false) };
        let Some(network) = self.network(&network)? else { return Ok(new.is_none()) };
        if network.in_delete && new.is_none() {
            return Ok(true);
        }

        // A detach replaces the hint for its address, and evicts the oldest ones of a network that has too many. A
        // client may therefore change another host's hint, but only in a detach, and only if no other host has claimed
        // the hint's addresses.
        if let Some(old) = self.record_before::<PreviousAssignment>(key)?
            && old.holder.host.as_ref() != Some(self.host)
            && (!self.detaches(None) || self.is_claimed_elsewhere(&network, &old)?)
        {
            return Ok(false);
        }

        let Some(new) = new.and_then(parse::<PreviousAssignment>) else { return Ok(true) };
        let Some(host) = &new.holder.host else { return Ok(false) };
        Ok((host == self.host || (network.settings.failover && self.detaches(Some(host))))
            && self.check_addresses(&network, &new.addresses, new.mac).is_ok()
            && !self.is_claimed_elsewhere(&network, &new)?)
    }

    /// Returns whether the transaction deletes an endpoint of `host`, or of any host.
    fn detaches(&self, host: Option<&HostId>) -> bool {
        let deletions = self.txn.changes.iter().filter(|change| matches!(change, Change::Delete(_)));
        let mut endpoints = deletions.filter_map(|change| keys::endpoint_id(change.key()));
        endpoints.any(|id| host.is_none_or(|host| id.is_on(host)))
    }

    fn is_claimed_elsewhere(&mut self, network: &Network, hint: &PreviousAssignment) -> Verdict {
        if hint.addresses.len() > model::EndpointInterface::MAX_ADDRESSES {
            return Ok(true);
        }

        for &address in hint.addresses.iter().filter(|address| network.subnet_of(**address).is_some()) {
            let claim = self.record_after::<Claim>(&schema::claim_key(network, address))?;
            if claim.is_some_and(|claim| claim.host != *self.host) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
