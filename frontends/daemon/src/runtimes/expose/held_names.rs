//! Finds the taken names that another host of the cluster holds for a service that is not running there.
//!
//! That is the state after a user has moved a service. It is also the state in the middle of an update, so the name is
//! never taken over, and the user gets the command that frees it. Only the other host knows what its runtimes run.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use expose::view::{ExposeReport, HeldName};
use expose::{Choices, IdleService};
use model::HostId;
use model::mdns::SUFFIX;

use super::Exposer;

/// Asks other hosts for their idle services. Omits a host that does not respond, whose services may be running.
pub(crate) type AskHosts<'a> = &'a dyn Fn(&BTreeSet<HostId>) -> BTreeMap<HostId, Vec<IdleService>>;

impl Exposer {
    /// Describes those of the `taken` names that are held. Each lacks `.local`, and has the address of its owner.
    pub(super) fn held_names(&self, taken: &[(&str, IpAddr)], ask: AskHosts<'_>) -> Vec<HeldName> {
        let mut holders = Vec::new();
        for &(name, address) in taken {
            holders.extend(self.engine.exposed().remote_holder(name, address).map(|endpoint| (name, endpoint)));
        }
        if holders.is_empty() {
            return Vec::new();
        }
        let replies = ask(&holders.iter().map(|(_, endpoint)| endpoint.host.clone()).collect());

        let mut held = Vec::new();
        for (name, endpoint) in holders {
            if let Some(idle) = replies.get(&endpoint.host).into_iter().flatten().find(|it| it.endpoint == endpoint.id)
                && let Some(host) = self.engine.find_host(&|host| host.id == endpoint.host)
                && is_plain_argument(&idle.undo_argument)
            {
                held.push(HeldName {
                    name: format!("{name}{SUFFIX}"),
                    host: host.name,
                    container: endpoint.display_name(),
                    is_removed: idle.is_removed,
                    undo_command: format!("trunkline expose --undo {}", idle.undo_argument),
                });
            }
        }
        held
    }

    /// Adds to each container in `report` how the name that it did not get can be freed.
    pub(super) fn add_held_names(&self, report: &mut ExposeReport, choices: &Choices, ask: AskHosts<'_>) {
        let wanted: BTreeSet<&str> =
            report.services.iter().filter_map(|service| service.taken_name.as_ref()?.strip_suffix(SUFFIX)).collect();
        let mut taken = Vec::new();
        for (name, address) in choices.history.values().flat_map(|history| &history.taken) {
            if wanted.contains(name.as_str()) {
                taken.push((name.as_str(), *address));
            }
        }

        let held = self.held_names(&taken, ask);
        for service in report.services.iter_mut().filter(|service| service.runtime.is_some()) {
            service.held_name = held.iter().find(|it| Some(&it.name) == service.taken_name.as_ref()).cloned();
        }
    }
}

/// Returns whether `text`, which another host has sent, is safe to paste into a shell as one argument.
fn is_plain_argument(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c))
}
