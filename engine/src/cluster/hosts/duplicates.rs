//! Finds hosts that have the same name or the same underlay address.

use std::collections::BTreeMap;

use model::view::Finding;
use model::{FindingCode, Host, Subject};

use crate::registry::Registry;

fn registered(registry: &Registry) -> impl Iterator<Item = &Host> {
    registry.hosts.values().filter(|known| known.missing_since.is_none()).map(|known| &known.host)
}

/// Returns another registered host that has the name of `host`.
fn namesake<'a>(registry: &'a Registry, host: &Host) -> Option<&'a Host> {
    registered(registry).find(|other| other.id != host.id && other.name == host.name)
}

/// Returns whether a registered host has taken over the name and the address of `host`, and so answers its probes.
///
/// A daemon that only lost its state also gets a new ID, but the containers of the old ID may still be running.
pub(crate) fn was_rebuilt(registry: &Registry, host: &Host) -> bool {
    let Some(new) = namesake(registry, host) else { return false };
    let is_other_machine = host.machine.is_some() && new.machine.is_some() && host.machine != new.machine;
    new.vtep == host.vtep && is_other_machine
}

/// Groups the registered hosts by `key`, and returns the groups that have several members.
fn duplicates<'a, K: Ord>(
    registry: &'a Registry,
    of: Option<&'a Host>,
    key: impl Fn(&'a Host) -> K,
) -> impl Iterator<Item = (K, Vec<&'a Host>)> {
    let mut groups: BTreeMap<K, Vec<&Host>> = BTreeMap::new();
    for host in registered(registry).filter(|host| of.is_none_or(|of| key(of) == key(host))) {
        groups.entry(key(host)).or_default().push(host);
    }
    groups.into_iter().filter(|(_, hosts)| hosts.len() > 1)
}

/// Reports the names and addresses that several registered hosts share: those of the host `of`, or all.
pub(crate) fn duplicate_findings(registry: &Registry, of: Option<&Host>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (name, hosts) in duplicates(registry, of, |host| &host.name) {
        let problem = format!(
            "several hosts have the same name, so that name is ambiguous: {}; hint: give each host a unique \
             --host-name",
            list(&hosts, |host| host.vtep.to_string())
        );
        found.push(Finding::new(FindingCode::DuplicateHostName, Subject::Host, name, problem));
    }

    // Hosts behind different NATs may have the same private address, which encrypted overlays do not use.
    let mut overlays = registry.ready_networks().filter(|network| network.settings.driver.is_overlay()).peekable();
    let is_harmless = overlays.peek().is_some() && overlays.all(|network| network.settings.encrypted);
    for (vtep, hosts) in duplicates(registry, of, |host| host.vtep) {
        let is_private = hosts.iter().filter(|host| host.nat.is_none()).count() <= 1;
        if is_harmless || is_private || vtep.is_unspecified() {
            continue;
        }
        let problem = format!(
            "several hosts advertise the same address {vtep}, so overlay traffic cannot reach all of them: {}; hint: \
             set --advertise on each host to an interface with a unique address",
            list(&hosts, |host| host.name.clone())
        );
        found.push(Finding::new(FindingCode::DuplicateHostAddress, Subject::Host, vtep, problem));
    }

    if let Some(clone) = &registry.twin {
        let problem = format!(
            "the host at {} has the same host ID as this one, so other hosts cannot tell them apart; hint: reboot the \
             one that is a copy while the other is running, and it takes a new ID",
            clone.vtep
        );
        found.push(Finding::new(FindingCode::DuplicateHostId, Subject::Host, &clone.name, problem));
    }
    found
}

/// Lists `hosts` by their `detail` and short ID.
fn list(hosts: &[&Host], detail: fn(&Host) -> String) -> String {
    hosts.iter().map(|host| format!("{} ({})", detail(host), host.id.short())).collect::<Vec<_>>().join(", ")
}
