//! Selects the `.local` names that a container's router may learn too.
//!
//! While a project's `db` is stopped, Docker forwards queries for that name upstream. If the router knew another
//! project's `db`, the clients would connect to that one. Trunkline never sees the queries of a project that is only on
//! bridges, so it withholds such names from the router instead.

use model::Endpoint;
use model::mdns::{self, MdnsStatus};

use crate::context::Context;
use crate::managers::dns::DnsManager;
use crate::registry::Registry;

impl DnsManager {
    /// Passes the names in `status` on to DHCP, starting with the hostname, and up to the first that is being probed.
    pub(super) fn offer_to_router(&self, cx: &Context, registry: &Registry, status: &MdnsStatus) {
        let Some(endpoint) = registry.endpoints.get(&status.endpoint) else { return };
        if !registry.networks.get(&endpoint.network).is_some_and(|network| network.settings.dhcp) {
            return;
        }

        let hostname = short_hostname(endpoint);
        let mut wanted: Vec<String> = self.permitted_names(cx, endpoint).into_iter().map(|name| name.label).collect();
        wanted.sort_by_key(|label| Some(label) != hostname.as_ref());

        let mut names = Vec::new();
        // A hostname with a domain, such as `mail.example.com`, gets no `.local` name, so it is not in `wanted`. The
        // router should still learn its first label, unless this host or one of its containers has that name.
        if let Some(hostname) = &hostname
            && !wanted.contains(hostname)
            && !cx.this_host.is_called(hostname)
            && self.mdns.lock().values().all(|other| !other.held.contains(hostname))
        {
            names.push(hostname.clone());
        }
        for label in wanted {
            if status.held.contains(&label) {
                names.push(label);
            } else if status.conflicts.iter().all(|(taken, _)| *taken != label) {
                break;
            }
        }
        // A name that the router has learned may become contested later, and the router forgets it only when the client
        // sends another. An exposed service has only its aliases, which may all be contested, so add `NAME-container`
        // as a last resort. The truncation keeps it within the 63 bytes of a DNS label.
        if endpoint.exposed.is_some() {
            names.extend(names.first().map(|name| format!("{name:.53}-container")));
        }

        let mut contested = names.clone();
        contested.retain(|name| Some(name) != hostname.as_ref() && self.is_used_on_bridge(endpoint, name));
        self.leases.set_local_names(cx, &endpoint.id, names, contested);
    }

    /// Repeats the selection for the endpoints that hold one of `names`, which Docker's containers have just got.
    pub(super) fn review_router_names(&self, cx: &Context, registry: &Registry, names: &[String]) {
        let is_affected = |status: &&MdnsStatus| status.held.iter().any(|label| names.contains(label));
        let affected: Vec<MdnsStatus> = self.mdns.lock().values().filter(is_affected).cloned().collect();
        for status in &affected {
            self.offer_to_router(cx, registry, status);
        }
    }

    /// Returns whether a container of another project than the endpoint's has `name` on one of Docker's own networks.
    fn is_used_on_bridge(&self, endpoint: &Endpoint, name: &str) -> bool {
        let directory = self.directory.lock();
        let project = endpoint.options.labels.project();
        for (id, other) in directory.iter() {
            let is_same = endpoint.container.id.as_ref().is_some_and(|own| own.as_str() == id);
            if is_same || (project.is_some() && other.project.as_deref() == project) {
                continue;
            }
            let mut names = other.networks.iter().filter(|network| !network.is_trunkline).flat_map(|it| &it.names);
            if names.any(|other| other.eq_ignore_ascii_case(name)) {
                return true;
            }
        }
        false
    }
}

/// Returns the first label of the container's hostname, unless that is a default one. A container of
/// `docker compose run` has none either, because it only shares the hostname of its service.
fn short_hostname(endpoint: &Endpoint) -> Option<String> {
    if !endpoint.is_identified() || endpoint.options.labels.compose().is_job() {
        return None;
    }
    let label = mdns::label_of(endpoint.container.hostname.as_ref()?.as_str().split('.').next()?)?;
    Some(endpoint.container.name_on_lan(&label))
}
