//! Remembers which names each service has had, and which belonged to others on the LAN when it first asked for them.
//!
//! If another machine has a name and a service kept requesting it, the service would win it during that machine's next
//! reboot, and bookmarks would open the wrong page. A service therefore stops requesting such a name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::mdns::MdnsStatus;
use model::web::MAX_NAME_BYTES;
use serde::{Deserialize, Serialize};

use crate::names::hostname;
use crate::{Choices, Lan, Target};

/// The maximum length of the host's part in `NAME-HOST`, in bytes.
const HOST_BYTES: usize = 20;

/// The names that one service has won or lost in multicast DNS, without `.local`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NameHistory {
    /// The names that it got, and keeps whatever else claims them later.
    pub held: BTreeSet<String>,
    /// The names that another machine had first, each with that machine's address.
    pub taken: BTreeMap<String, IpAddr>,
    /// The containers on the network itself that have asked for a held name, each as [`model::mdns::MdnsName::owner`].
    pub rivals: BTreeSet<String>,
}

impl Choices {
    /// Returns whether the service `key` has had `name` on the LAN.
    pub fn holds(&self, key: &str, name: &str) -> bool {
        self.history.get(key).is_some_and(|history| history.held.contains(name))
    }

    /// Returns whether another machine already had `name` when the service `key` requested it.
    pub(crate) fn has_name_conflict(&self, key: &str, name: &str) -> bool {
        self.history.get(key).is_some_and(|history| history.taken.contains_key(name))
    }

    /// Records that the machine at `owner` answers for `name`, unless the service `key` had it first.
    pub fn remember_taken(&mut self, key: &str, name: &str, owner: IpAddr) {
        if !self.holds(key, name) {
            self.history.entry(key.to_owned()).or_default().taken.insert(name.to_owned(), owner);
        }
    }

    /// Records the responder's `status` of the endpoint of `target`. Each conflict is recorded permanently, so the
    /// caller must pass only those with other machines.
    pub fn remember_status(&mut self, target: &Target, status: &MdnsStatus) {
        if self.has_moved(target) {
            return;
        }

        let key = &target.exposed.service;
        let is_wanted = |name: &String| target.aliases.iter().any(|alias| alias.as_str() == name);
        let held: Vec<&String> = status.held.iter().filter(|name| is_wanted(name)).collect();
        for history in self.history.values_mut() {
            history.held.retain(|name| !held.contains(&name));
        }

        let own = self.history.entry(key.clone()).or_default();
        own.held.retain(is_wanted);
        own.held.extend(held.into_iter().cloned());
        for (name, owner) in status.conflicts.iter().filter(|(name, _)| is_wanted(name)) {
            self.remember_taken(key, name, *owner);
        }
    }

    /// Takes `name` from all services but `key`, to which the user has now given it. An older flag would otherwise
    /// compete for the name when its project returns.
    pub(crate) fn reassign_name(&mut self, key: &str, name: &str) {
        self.names.retain(|other, held| other == key || held != name);
        for (other, flags) in &mut self.chosen {
            if other != key && flags.name.as_deref() == Some(name) {
                flags.name = None;
            }
        }
        for (_, history) in self.history.iter_mut().filter(|(other, _)| *other != key) {
            history.held.remove(name);
        }
    }

    /// Returns `name` or, if that was taken when the service `key` asked for it, `NAME-HOST`.
    pub(crate) fn available_name(&self, key: &str, name: &str, lan: &Lan) -> String {
        let host = hostname(&lan.host, HOST_BYTES);
        let stem = name.strip_suffix(&format!("-{host}")).unwrap_or(name);
        let with_host = format!("{}-{host}", hostname(stem, MAX_NAME_BYTES - HOST_BYTES - 8));

        // Two hosts can have the same name.
        let numbered = (2_u32..).map(|number| format!("{with_host}-{number}"));
        let mut candidates = [name.to_owned(), with_host.clone()].into_iter().chain(numbered);
        candidates.find(|candidate| !self.has_name_conflict(key, candidate)).unwrap_or_default()
    }

    /// Returns the name that the service `key` would have in place of `name`, if another machine had not had it.
    pub fn displaced_name(&self, key: &str, name: &str, lan: &Lan) -> Option<&str> {
        let mut taken = self.history.get(key)?.taken.keys().map(String::as_str);
        taken.find(|wanted| self.available_name(key, wanted, lan) == name)
    }
}
