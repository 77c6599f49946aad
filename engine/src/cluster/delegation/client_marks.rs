//! Marks the networks and subnets that come from a client, which other hosts ignore until they use them.

use model::Network;
use store::Error;

use super::{Review, cannot, parse};
use crate::schema::{self, host_addresses, keys, network, rewrite};

impl Review<'_> {
    /// Replaces whatever the client says about the origin of the network that it writes.
    pub(super) fn record_origin(&mut self) -> Result<(), Error> {
        let mut networks = self.puts(schema::NETWORKS);
        let Some((key, value)) = networks.pop() else { return Ok(()) };
        if !networks.is_empty() {
            return Err(cannot("write several networks at once", "write one at a time"));
        }
        let Some(mut new) = parse::<Network>(&value) else { return Ok(()) };

        if let Some(old) = self.record_before::<Network>(&key)? {
            new.client = old.client;
            for subnet in &mut new.subnets {
                let known = old.subnets.iter().find(|known| known.prefix == subnet.prefix);
                subnet.space.from_client = known.is_none_or(|known| known.space.from_client);
            }
        } else {
            new.client = Some(self.host.clone());
            // Another host may be creating an overlapping network at the same time. Its transaction requires this key
            // to be unchanged, so write it even if the client did not, to make that host check again.
            self.put(schema::ADDRESS_SPACE.into(), new.id.as_str().into());
            self.rewrite_leftovers(&new)?;
        }

        // No rule judges the fields that this version does not know, so they stay as they are.
        let record = match self.before(&key)? {
            Some(stored) => network::updated_network_json(&stored.value, &new),
            None => rewrite::rewritten(&value, &new),
        };
        self.put(key, record);
        Ok(())
    }

    /// Adds the client's records from an earlier network with the same ID to the transaction, for another review.
    ///
    /// A client can delete its network, leave its endpoints behind, and recreate it with another address space. Those
    /// endpoints would then have addresses without the matching claims.
    fn rewrite_leftovers(&mut self, network: &Network) -> Result<(), Error> {
        // A listing cannot be a condition of the transaction. However, the client can add endpoints only after the
        // network was created, and every creation rewrites this key. Reading it makes the commit fail in that case.
        self.before(schema::ADDRESS_SPACE)?;
        let endpoints = self.list(&format!("{}{}/", schema::ENDPOINTS, network.id))?;
        let mut records: Vec<String> = endpoints.into_iter().map(|entry| entry.key).collect();
        records.retain(|key| keys::endpoint_id(key).is_some_and(|id| id.is_on(self.host)));
        records.push(host_addresses::key(&network.id, self.host));
        records.retain(|key| self.txn.changes.iter().all(|change| change.key() != key));

        for key in records {
            if let Some(value) = self.after(&key)? {
                self.unchanged.insert(key.clone());
                self.put(key, value);
            }
        }
        Ok(())
    }
}
