//! The rules for networks. Any host may create one, and may change or remove its own until another host uses it.

use model::update::fixed_difference;
use model::{Driver, Network, NetworkId, Subnet};
use store::Error;

use super::{Review, Verdict, parse};
use crate::cluster::epoch::epoch_keys::LAST_WRITE;
use crate::registry::runtime_networks::AUTO_REMOVE_LABEL;
use crate::registry::{runtime_networks, runtimes};
use crate::schema::{self, keys, validate};

impl Review<'_> {
    pub(super) fn allows_network(&mut self, key: &str, new: Option<&[u8]>) -> Verdict {
        let new = new.and_then(|new| validate::network(key, new).ok());
        if let Some(port) = new.as_ref().and_then(custom_port)
            && self.record_before::<Network>(key)?.as_ref().and_then(custom_port) != Some(port)
        {
            return Ok(false);
        }

        let Some(stored) = self.before(key)? else {
            return match new {
                Some(new) => self.fits(&new, None),
                None => Ok(true),
            };
        };
        let Ok(old) = validate::network(key, &stored.value) else { return Ok(false) };
        let Some(new) = new else {
            if !old.in_delete {
                // Until the network is marked `in_delete`, other hosts can still attach.
                self.conflict_with_attaches()?;
            }
            return self.may_remove(&old);
        };
        if fixed_difference(&old, &new).is_some() || old.vni != new.vni || !self.fits(&new, Some(&old))? {
            return Ok(false);
        }

        // Undo the changes that are allowed while other hosts use the network, and see whether any remain.
        let mut rest = new.clone();
        if !new.in_delete || self.may_remove(&old)? {
            rest.in_delete = old.in_delete;
        }
        if old.settings.dhcp && self.changes_only_learned_subnets(&old, &new)? {
            rest.subnets.clone_from(&old.subnets);
        }
        if !has_same_claim_keys(&old, &rest) {
            return Ok(false);
        }
        // Policies refer to networks by name, so a rename would take other hosts' containers out of their policies.
        // Even the creator may therefore rename a network only while no other host relies on the name.
        if self.has_created(&old) && (old.name == new.name || self.may_rename(&old)?) {
            // The creator may change the `docker.*` labels while others use the network. It learns Docker's name for
            // the network only after creating it, and may remove its Docker network before the other hosts do.
            let labels = new.labels.iter().filter(|(key, _)| !runtime_networks::is_docker_label(key));
            let labels = labels.chain(old.labels.iter().filter(|(key, _)| runtime_networks::is_docker_label(key)));
            rest.labels = labels.map(|(key, value)| (key.clone(), value.clone())).collect();
            rest.name = old.name.clone();
        }

        if rest == old {
            return Ok(true);
        }
        if !self.has_created(&old) {
            return Ok(false);
        }
        self.conflict_with_attaches()?;
        Ok(!self.has_other_endpoints(&old.id)? && !self.has_other_holds(&old.id)?)
    }

    /// Restarts the review if any host attaches before the commit. Call this before listing endpoints or claims.
    ///
    /// A listing cannot be a condition of a transaction, so a network that it shows as unused could be in use when the
    /// change commits. The transaction depends on a key that every attach rewrites instead.
    fn conflict_with_attaches(&mut self) -> Result<(), Error> {
        self.before(LAST_WRITE)?;
        Ok(())
    }

    /// Checks a change to the key of a network's name or VNI, which must agree with the network's record.
    pub(super) fn allows_network_index(&mut self, key: &str, new: Option<&[u8]>) -> Verdict {
        if let Some(old) = self.before(key)?
            && new != Some(old.value.as_slice())
            && self.has_index_key(&old.value, key)?
        {
            return Ok(false);
        }

        match new {
            Some(id) => self.has_index_key(id, key),
            None => Ok(true),
        }
    }

    /// Returns whether `key` belongs to the name or VNI that network `id` has after the transaction.
    fn has_index_key(&mut self, id: &[u8], key: &str) -> Verdict {
        let network = self.record_after(&format!("{}{}/", schema::NETWORKS, String::from_utf8_lossy(id)))?;
        Ok(network.is_some_and(|network| index_keys(&network).any(|own| own == key)))
    }

    /// Lists the networks. `address-space/` is read first, because it changes when one is added.
    pub(super) fn networks(&mut self) -> Result<Vec<Network>, Error> {
        self.before(schema::ADDRESS_SPACE)?;
        Ok(self.list(schema::NETWORKS)?.iter().filter_map(|entry| parse(&entry.value)).collect())
    }

    /// Returns whether `network` owns its name and VNI, and what it adds to `old` displaces no network.
    fn fits(&mut self, network: &Network, old: Option<&Network>) -> Verdict {
        for key in index_keys(network) {
            if self.after(&key)?.as_deref() != Some(network.id.as_str().as_bytes()) {
                return Ok(false);
            }
        }

        let existing = old.map_or(&[][..], |old| &old.subnets);
        let added: Vec<&Subnet> = network
            .subnets
            .iter()
            .filter(|new| !existing.iter().any(|old| old.prefix == new.prefix && old.space == new.space))
            .collect();
        let mut others = self.networks()?;
        others.retain(|other| other.id != network.id);

        let has_new_name = old.is_none_or(|old| old.name != network.name);
        if has_new_name && others.iter().any(|other| is_mistaken_for(network.name.as_str(), other)) {
            return Ok(false);
        }
        Ok(!others.iter().any(|other| self.displaces(network, &added, other)))
    }

    /// Returns whether the short ID or the `added` subnets of `network` conflict with `other`.
    fn displaces(&self, network: &Network, added: &[&Subnet], other: &Network) -> bool {
        let is_overlay = network.settings.driver.is_overlay();
        let pairs = added.iter().flat_map(|new| other.subnets.iter().map(move |old| (*new, old)));
        let mut overlapping = pairs.filter(|(a, b)| a.prefix.contains(&b.prefix) || b.prefix.contains(&a.prefix));

        // A client's overlay must not overlap another host's network, even in another address space. The client's own
        // networks are exempt, because a host that joins can bring both an overlay and a LAN that overlaps it.
        let is_exclusive = is_overlay && !self.has_created(other);
        let has_overlay = is_overlay || other.settings.driver.is_overlay();
        other.id.short() == network.id.short()
            || overlapping.any(|(a, b)| is_exclusive || has_overlay && a.space.number == b.space.number)
    }

    /// Returns whether the two versions differ only in learned subnets, of which `new` drops none that has a claim.
    fn changes_only_learned_subnets(&mut self, old: &Network, new: &Network) -> Verdict {
        // A client may record the subnets that it learns from a DHCP server, but only within the limits that apply to
        // such a server. The last subnet is the network's original one, and must stay.
        let may_learn = old.subnets.iter().any(|subnet| subnet.learned) || old.subnets.iter().all(Subnet::is_ipv6);
        let shortest = if old.ipv4() { 16 } else { 8 };
        let mut added = new.subnets.iter().filter(|subnet| !old.subnets.contains(subnet));
        let mut is_allowed = added
            .all(|subnet| may_learn && subnet.learned && !subnet.is_ipv6() && subnet.prefix.prefix_len() >= shortest)
            && new.subnets.iter().filter(|subnet| subnet.learned).count() <= 8
            && old.subnets.last().is_none_or(|original| new.subnets.last() == Some(original));

        for dropped in old.subnets.iter().filter(|subnet| !new.subnets.contains(subnet)) {
            is_allowed &= dropped.learned && !self.has_claims(dropped)?;
        }
        Ok(is_allowed)
    }

    fn has_claims(&mut self, subnet: &Subnet) -> Verdict {
        self.conflict_with_attaches()?;
        let claims = self.list(schema::CLAIMS)?;
        Ok(claims
            .iter()
            .filter_map(|claim| schema::parse_claim(&claim.key))
            .any(|address| subnet.prefix.contains(&address)))
    }

    /// Returns whether no other host relies on the network's name.
    ///
    /// Another host's hold normally counts, but not while the name is still the one generated from Docker's network ID.
    /// Docker's stopped containers find the network by ID, so a rename does not affect them.
    fn may_rename(&mut self, network: &Network) -> Verdict {
        self.conflict_with_attaches()?;
        let docker_id = network.labels.get(&model::Runtime::Docker.network_label());
        let is_unnamed = docker_id.is_some_and(|id| runtimes::generated_name(id) == network.name.as_str());
        Ok(!self.has_other_endpoints(&network.id)? && (is_unnamed || !self.has_other_holds(&network.id)?))
    }

    fn may_remove(&mut self, network: &Network) -> Verdict {
        let is_entitled = self.has_created(network) || network.labels.contains_key(AUTO_REMOVE_LABEL);
        // Holds count only until the network is marked `in_delete`. A host that adds its hold after that notices the
        // mark and backs off.
        Ok(is_entitled
            && !self.has_other_endpoints(&network.id)?
            && (network.in_delete || !self.has_other_holds(&network.id)?))
    }

    fn has_created(&self, network: &Network) -> bool {
        network.client.as_ref() == Some(self.host)
    }

    fn has_other_endpoints(&mut self, network: &NetworkId) -> Verdict {
        let endpoints = self.list(&format!("{}{network}/", schema::ENDPOINTS))?;
        Ok(!endpoints.iter().all(|entry| keys::endpoint_id(&entry.key).is_some_and(|id| id.is_on(self.host))))
    }

    fn has_other_holds(&mut self, network: &NetworkId) -> Verdict {
        let holds = self.list(&format!("{}{network}/", schema::NETWORK_HOLDS))?;
        Ok(!holds.iter().all(|entry| entry.key.ends_with(&format!("/{}/", self.host))))
    }
}

/// Returns whether `name` also refers to `other`: in DNS, which ignores case, or as its ID.
fn is_mistaken_for(name: &str, other: &Network) -> bool {
    let is_variant = name != other.name.as_str() && name.eq_ignore_ascii_case(other.name.as_str());
    is_variant || (name.starts_with(other.id.short()) && other.id.as_str().starts_with(name))
}

/// Returns whether each address has the same claim in both versions. It could otherwise get a second owner.
fn has_same_claim_keys(old: &Network, new: &Network) -> bool {
    let new = new.subnets.iter().map(|subnet| (subnet.prefix, &subnet.space));
    old.subnets.iter().map(|subnet| (subnet.prefix, &subnet.space)).eq(new)
}

/// Returns an unencrypted overlay's UDP port unless it is VXLAN's standard one.
///
/// Hosts close an overlay's port to their users and containers. A client that could choose the port could therefore
/// block any UDP service on other hosts.
fn custom_port(network: &Network) -> Option<u16> {
    match network.settings.driver {
        Driver::Overlay { port, .. } if port != 4789 && !network.settings.encrypted => Some(port),
        _ => None,
    }
}

fn index_keys(network: &Network) -> impl Iterator<Item = String> {
    [schema::network_name_key(network)].into_iter().chain(network.vni.map(schema::vni_key))
}
