//! Asks the LAN for the names that a request is about to give out, so that its output and a dry run are right.
//!
//! The DNS server's probes have the last word, and also cover the services that start later.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::thread;

use expose::{Decision, HostSnapshot, Target};

use super::Exposer;

/// The most names that one request looks up.
const MAX_LOOKUPS: usize = 128;

/// A name without `.local` for which another machine answers.
pub(super) struct TakenName {
    /// The key of the service that would get it.
    pub(super) service: String,
    pub(super) name: String,
    pub(super) owner: IpAddr,
}

impl Exposer {
    /// Looks up the new names of the `concerned` services, all at once. Takes up to two seconds.
    pub(super) fn taken_names(&self, snapshot: &HostSnapshot, concerned: &BTreeSet<String>) -> Vec<TakenName> {
        let lan = &snapshot.lan;
        let Some(&source) = lan.addresses.first() else { return Vec::new() };
        let is_own = |address| lan.network.as_ref().is_some_and(|id| self.engine.exposed().is_own_address(id, address));
        let look_up = |service, name: String| {
            let addresses = probe::path::mdns_owners(source, &name).ok()?;
            let owner = addresses.first().copied().filter(|address| !is_own(*address))?;
            Some(TakenName { service, name, owner })
        };

        thread::scope(|scope| {
            let mut lookups = Vec::new();
            let names = new_names(snapshot).into_iter().filter(|(service, _)| concerned.contains(service));
            for (service, name) in names.take(MAX_LOOKUPS) {
                let builder = thread::Builder::new().name("expose-lookup".into());
                lookups.extend(builder.spawn_scoped(scope, move || look_up(service, name)));
            }
            lookups.into_iter().filter_map(|lookup| lookup.join().ok().flatten()).collect()
        })
    }
}

/// Returns each service that has yet to get the name in its URL, with that name.
fn new_names(HostSnapshot { services, choices, lan, .. }: &HostSnapshot) -> BTreeSet<(String, String)> {
    let containers = services.iter().filter(|service| service.decision == Decision::Expose).map(Target::of_service);
    let ports = expose::named_ports(services, choices, lan).into_iter().map(|port| port.target);

    let mut names = BTreeSet::new();
    for Target { exposed, aliases, .. } in containers.chain(ports) {
        if let Some(name) = aliases.first().filter(|name| !choices.holds(&exposed.service, name.as_str())) {
            names.insert((exposed.service, name.to_string()));
        }
    }
    names
}
