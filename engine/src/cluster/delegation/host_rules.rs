//! The rules for a client's registration and WireGuard key.
//!
//! Its address inside the tunnel derives from its ID, which its certificate fixes. The underlay addresses that it
//! advertises need not be unique, as behind NAT, because they locate only its own containers.

use model::Host;

use super::{Review, Verdict, cannot, parse};
use crate::managers::wireguard::record;
use crate::schema;

impl Review<'_> {
    pub(super) fn allows_host(&mut self, key: &str, new: Option<&[u8]>) -> Verdict {
        let known_key = schema::known_key(self.host);
        if key != known_key && key != schema::host_key(self.host) {
            return Ok(false);
        }
        let Some(new) = new.and_then(parse::<Host>) else { return Ok(true) };

        let old = self.record_before::<Host>(&known_key)?;
        if old.is_some_and(|old| old.name == new.name && old.credential == new.credential) {
            return Ok(true);
        }

        // Commands identify a host by its name, and queries by its credential.
        let known = self.list(schema::KNOWN_HOSTS)?;
        for other in known.iter().filter_map(|entry| parse::<Host>(&entry.value)) {
            let is_same = other.name == new.name || (new.credential.is_some() && other.credential == new.credential);
            if is_same && other.id != new.id {
                let action = format!("take the name or credential of host {}", other.name);
                return Err(cannot(&action, "give each host a unique --host-name"));
            }
        }
        Ok(true)
    }

    pub(super) fn allows_public_key(&mut self, key: &str, new: Option<&[u8]>) -> Verdict {
        if key != record::host_key(self.host) {
            return Ok(false);
        }
        let Some(new) = new.and_then(record::public_key) else { return Ok(true) };
        if self.before(key)?.and_then(|old| record::public_key(&old.value)) == Some(new) {
            return Ok(true);
        }

        // Another host may publish a key between this listing and the commit. That needs no condition on the
        // transaction, because the client cannot have copied a key that was not published yet.
        let published = self.list(schema::ENCRYPTION)?;
        if published.iter().any(|other| record::public_key(&other.value) == Some(new)) {
            return Err(cannot("publish the WireGuard key of another host", "run `trunkline cluster rotate-key`"));
        }
        Ok(true)
    }
}
