//! The lookup tables that enforce policies on one network, and their incremental updates.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::compile;
use crate::compile::{Class, Compiled, Profile, SelectorServices};
use crate::disjoint::Block;
use crate::policy::Direction;
use crate::selector::Identity;
use crate::services::Services;

/// Identifies the rules that the same policies give to a group of endpoints in one direction. Never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProfileId(pub u32);

/// Identifies a group of peers that the same selectors match. Never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClassId(pub u32);

/// The services that a profile allows with the peers of a class.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The peers.
    pub class: ClassId,
    /// The protocols and destination ports.
    pub services: Services,
}

/// A change to the tables. Apply each list of updates in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Update<K> {
    /// Creates a profile without grants.
    AddProfile {
        /// The new profile.
        profile: ProfileId,
        /// The direction in which the profile is used.
        direction: Direction,
        /// The blocks, which do not overlap and never change.
        blocks: Vec<Block>,
    },
    /// Deletes a profile that has no subjects, together with its blocks and grants.
    RemoveProfile {
        /// The unused profile.
        profile: ProfileId,
    },
    /// Adds grants to a profile.
    AddGrants {
        /// The profile.
        profile: ProfileId,
        /// The grants, which overlap neither each other nor those that the profile has.
        grants: Vec<Grant>,
    },
    /// Removes grants from a profile.
    RemoveGrants {
        /// The profile.
        profile: ProfileId,
        /// The grants, exactly as they were added.
        grants: Vec<Grant>,
    },
    /// Assigns a class to an address that has none.
    AddPeer {
        /// An address of a container.
        address: IpAddr,
        /// The container's class.
        class: ClassId,
    },
    /// Removes the class of an address.
    RemovePeer {
        /// An address that has a class.
        address: IpAddr,
    },
    /// Isolates an endpoint that has no profile in this direction.
    Bind {
        /// The endpoint.
        subject: K,
        /// The isolated direction.
        direction: Direction,
        /// The rules that apply.
        profile: ProfileId,
    },
    /// Removes the profile of an endpoint.
    Unbind {
        /// The endpoint.
        subject: K,
        /// The direction in which it has a profile.
        direction: Direction,
    },
}

/// The lookup tables for the endpoints of one network, which `K` identifies.
///
/// *Subjects* are the endpoints whose traffic the tables filter, and *peers* are all endpoints of the network. The
/// first packet of a connection passes if its subject has no profile in that direction, if a [`Block`] of the profile
/// contains it, or if the peer's address has a class for which the profile has a matching [`Grant`].
///
/// The number of lookups per packet is therefore fixed. An endpoint adds one entry per address and direction, and only
/// the first endpoint of a profile or class adds rules. No update depends on the number of endpoints.
#[derive(Debug, Clone)]
pub struct Tables<K> {
    compiled: Arc<Compiled>,
    last_id: u32,
    profiles: BTreeMap<Profile, ProfileEntry>,
    classes: BTreeMap<Class, ClassEntry>,
    subjects: BTreeMap<(K, Direction), Profile>,
    peers: BTreeMap<K, (Class, BTreeSet<IpAddr>)>,
    /// The class of each peer that has an address, or `None` for a peer that no selector matches.
    owners: BTreeMap<IpAddr, BTreeMap<K, Option<ClassId>>>,
}

#[derive(Debug, Clone)]
struct ProfileEntry {
    id: ProfileId,
    users: usize,
    blocks: Vec<Block>,
    services: SelectorServices,
}

#[derive(Debug, Clone)]
struct ClassEntry {
    id: ClassId,
    users: usize,
}

impl<K: Ord + Clone> Tables<K> {
    /// Creates empty tables. To change the policies, create new tables and install their [`Self::snapshot`].
    pub fn new(compiled: Arc<Compiled>) -> Self {
        Self {
            compiled,
            last_id: 0,
            profiles: BTreeMap::new(),
            classes: BTreeMap::new(),
            subjects: BTreeMap::new(),
            peers: BTreeMap::new(),
            owners: BTreeMap::new(),
        }
    }

    /// Returns the policies that the tables enforce.
    pub fn compiled(&self) -> &Arc<Compiled> {
        &self.compiled
    }

    /// Returns whether any subject is isolated.
    pub fn has_subjects(&self) -> bool {
        !self.subjects.is_empty()
    }

    /// Returns the profile of a subject, or `None` if it is not isolated in `direction`.
    pub fn profile_of(&self, subject: &K, direction: Direction) -> Option<ProfileId> {
        let profile = self.subjects.get(&(subject.clone(), direction))?;
        self.profiles.get(profile).map(|entry| entry.id)
    }

    /// Adds a subject or changes its identity.
    pub fn set_subject(&mut self, subject: K, identity: &Identity) -> Vec<Update<K>> {
        self.set_shared_subject(subject, &[identity])
    }

    /// Adds or changes a subject that stands for several endpoints. Every policy that selects one of them applies.
    pub fn set_shared_subject(&mut self, subject: K, identities: &[&Identity]) -> Vec<Update<K>> {
        let mut updates = Vec::new();
        for direction in Direction::BOTH {
            let profile = self.compiled.profile(identities, direction);
            if self.subjects.get(&(subject.clone(), direction)) != profile.as_ref() {
                self.unbind(&subject, direction, &mut updates);
                if let Some(profile) = profile {
                    self.bind(&subject, profile, &mut updates);
                }
            }
        }
        updates
    }

    /// Removes a subject, if it exists.
    pub fn remove_subject(&mut self, subject: &K) -> Vec<Update<K>> {
        let mut updates = Vec::new();
        for direction in Direction::BOTH {
            self.unbind(subject, direction, &mut updates);
        }
        updates
    }

    /// Adds a peer or changes it. While peers of different classes have the same address, that address has no class.
    pub fn set_peer(&mut self, peer: K, identity: &Identity, addresses: &[IpAddr]) -> Vec<Update<K>> {
        let entry = (self.compiled.class(identity), addresses.iter().copied().collect());
        if self.peers.get(&peer) == Some(&entry) {
            return Vec::new();
        }
        self.replace_peer(&peer, Some(entry))
    }

    /// Removes a peer, if it exists.
    pub fn remove_peer(&mut self, peer: &K) -> Vec<Update<K>> {
        self.replace_peer(peer, None)
    }

    /// Returns the updates that create the current tables from nothing.
    pub fn snapshot(&self) -> Vec<Update<K>> {
        let mut updates = Vec::new();
        for (profile, entry) in &self.profiles {
            updates.extend(entry.creation(profile.direction, &self.classes));
        }

        for address in self.owners.keys() {
            if let Some(class) = self.class_of(address) {
                updates.push(Update::AddPeer { address: *address, class });
            }
        }

        for (subject, direction) in self.subjects.keys() {
            if let Some(profile) = self.profile_of(subject, *direction) {
                updates.push(Update::Bind { subject: subject.clone(), direction: *direction, profile });
            }
        }
        updates
    }

    fn bind(&mut self, subject: &K, profile: Profile, updates: &mut Vec<Update<K>>) {
        let direction = profile.direction;
        let entry = match self.profiles.entry(profile.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(slot) => {
                self.last_id += 1;
                let (blocks, services) = self.compiled.expand(&profile);
                let entry = ProfileEntry { id: ProfileId(self.last_id), users: 0, blocks, services };
                updates.extend(entry.creation(direction, &self.classes));
                slot.insert(entry)
            }
        };

        entry.users += 1;
        updates.push(Update::Bind { subject: subject.clone(), direction, profile: entry.id });
        self.subjects.insert((subject.clone(), direction), profile);
    }

    fn unbind(&mut self, subject: &K, direction: Direction, updates: &mut Vec<Update<K>>) {
        let Some(profile) = self.subjects.remove(&(subject.clone(), direction)) else { return };
        let Some(entry) = self.profiles.get_mut(&profile) else { return };
        updates.push(Update::Unbind { subject: subject.clone(), direction });

        entry.users -= 1;
        if entry.users == 0 {
            updates.push(Update::RemoveProfile { profile: entry.id });
            self.profiles.remove(&profile);
        }
    }

    fn replace_peer(&mut self, peer: &K, new: Option<(Class, BTreeSet<IpAddr>)>) -> Vec<Update<K>> {
        let old = self.peers.remove(peer);
        let mut updates = Vec::new();
        let mut touched: BTreeSet<IpAddr> = BTreeSet::new();
        let mut class = None;
        if let Some((_, addresses)) = &old {
            touched.extend(addresses);
        }
        if let Some((new_class, addresses)) = &new {
            touched.extend(addresses);
            class = self.acquire_class(new_class, &mut updates);
        }

        for address in touched {
            let before = self.class_of(&address);
            let owners = self.owners.entry(address).or_default();
            owners.remove(peer);
            if new.as_ref().is_some_and(|(_, addresses)| addresses.contains(&address)) {
                owners.insert(peer.clone(), class);
            } else if owners.is_empty() {
                self.owners.remove(&address);
            }

            let after = self.class_of(&address);
            if before == after {
                continue;
            }
            if before.is_some() {
                updates.push(Update::RemovePeer { address });
            }
            if let Some(class) = after {
                updates.push(Update::AddPeer { address, class });
            }
        }

        if let Some((class, _)) = &old {
            self.release_class(class, &mut updates);
        }
        if let Some(new) = new {
            self.peers.insert(peer.clone(), new);
        }
        updates
    }

    fn class_of(&self, address: &IpAddr) -> Option<ClassId> {
        let mut classes = self.owners.get(address)?.values();
        let first = classes.next()?;
        if classes.all(|class| class == first) { *first } else { None }
    }

    fn acquire_class(&mut self, class: &Class, updates: &mut Vec<Update<K>>) -> Option<ClassId> {
        if class.is_empty() {
            return None;
        }

        let entry = match self.classes.entry(class.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(slot) => {
                self.last_id += 1;
                let id = ClassId(self.last_id);
                let grants = grants_by_profile(&self.profiles, class, id);
                updates.extend(grants.map(|(profile, grants)| Update::AddGrants { profile, grants }));
                slot.insert(ClassEntry { id, users: 0 })
            }
        };

        entry.users += 1;
        Some(entry.id)
    }

    fn release_class(&mut self, class: &Class, updates: &mut Vec<Update<K>>) {
        let Some(entry) = self.classes.get_mut(class) else { return };
        entry.users -= 1;
        if entry.users == 0 {
            let grants = grants_by_profile(&self.profiles, class, entry.id);
            updates.extend(grants.map(|(profile, grants)| Update::RemoveGrants { profile, grants }));
            self.classes.remove(class);
        }
    }
}

impl ProfileEntry {
    fn grants(&self, class: &Class, id: ClassId) -> Vec<Grant> {
        compile::class_services(&self.services, class)
            .into_iter()
            .map(|services| Grant { class: id, services })
            .collect()
    }

    fn creation<K>(&self, direction: Direction, classes: &BTreeMap<Class, ClassEntry>) -> Vec<Update<K>> {
        let grants: Vec<Grant> = classes.iter().flat_map(|(class, entry)| self.grants(class, entry.id)).collect();
        let mut updates = vec![Update::AddProfile { profile: self.id, direction, blocks: self.blocks.clone() }];
        if !grants.is_empty() {
            updates.push(Update::AddGrants { profile: self.id, grants });
        }
        updates
    }
}

fn grants_by_profile(
    profiles: &BTreeMap<Profile, ProfileEntry>,
    class: &Class,
    id: ClassId,
) -> impl Iterator<Item = (ProfileId, Vec<Grant>)> {
    profiles.values().map(move |entry| (entry.id, entry.grants(class, id))).filter(|(_, grants)| !grants.is_empty())
}

#[cfg(test)]
mod tests;
