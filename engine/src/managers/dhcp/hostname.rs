//! Chooses the name under which a DHCP server registers a container in its DNS zone.
//!
//! Servers such as dnsmasq give a name to the latest client that sends it. On a network with `.local` names, the server
//! therefore learns a service's name only after the probes of multicast DNS have shown that it is the container's,
//! and only if its own zone has no device of that name.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::{Container, Endpoint, MacAddr, Name, Network, mdns};

use crate::context::Context;
use crate::managers::dhcp::lease::HeldLease;
use crate::managers::dhcp::{DhcpManager, kept};
use crate::registry::Registry;
use crate::request::EndpointRequest;

/// The length of the hostname that Docker and Podman derive from a container's ID.
const SHORT_ID_LEN: usize = 12;

/// The names from which to choose one for an endpoint on a network with `.local` names.
#[derive(Default)]
pub(super) struct LocalNames {
    /// The best one comes first.
    pub(super) held: Vec<String>,
    /// The names not to send, because a device or another project's container uses them. Those come and go, so a name
    /// stays here for as long as the endpoint exists.
    pub(super) avoided: BTreeSet<String>,
}

impl LocalNames {
    pub(super) fn best(&self) -> Option<String> {
        self.held.iter().find(|name| !self.avoided.contains(*name)).cloned()
    }
}

impl DhcpManager {
    /// Gives up the service name or alias that a renewal is about to send, if the server has it for a device. Many
    /// devices have no multicast DNS with which to defend their names. Returns whether it did.
    pub(super) fn leave_name_to_device(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        held: &HeldLease,
    ) -> bool {
        let HeldLease { lease, hostname: Some(name), .. } = held else { return false };
        // The lookup below goes to the lease's server. If the lease is in doubt, that server may be gone, and waiting
        // for it would delay the search for another. In that case, only a name that is new is checked.
        let is_in_doubt = held.problem.is_some() || held.doubted_since.is_some() || held.is_unconfirmed();
        let is_new = lease.client.hostname.as_ref() != Some(name);
        if !network.settings.mdns || is_own(endpoint, name) || (is_in_doubt && !is_new) {
            return false;
        }

        let full_name = lease.search.first().map_or_else(|| name.clone(), |domain| format!("{name}.{domain}"));
        let found = (cx.config.look_up)(lease.server.into(), &full_name);

        let registry = cx.registry.lock();
        let is_device = |address: &IpAddr| match *address {
            // An address outside the LAN comes from a wildcard record.
            IpAddr::V4(address) if lease.address.contains(&address) => {
                let is_kept = kept::slot_at(&registry, network, address).is_some_and(|it| it.kept_leases().is_some());
                let mut containers = neighbors(&registry, network).into_iter().filter_map(|it| it.ep_iface.addr);
                !is_kept && containers.all(|own| own.addr() != address)
            }
            _ => false,
        };
        if !found.iter().any(is_device) {
            return false;
        }

        let mut endpoints = self.endpoints.lock();
        let Some(known) = endpoints.get_mut(&endpoint.id) else { return false };
        known.names.avoided.insert(name.clone())
    }

    /// Returns the container's hostname or name, if it holds one of them in `.local`.
    pub(super) fn own_local_name(&self, endpoint: &Endpoint) -> Option<String> {
        let endpoints = self.endpoints.lock();
        endpoints.get(&endpoint.id)?.names.held.iter().find(|name| is_own(endpoint, name)).cloned()
    }
}

/// Returns whether `name` is the container's hostname or name, which its user expects the server to have.
///
/// This is never true for an exposed service. Its container is not on the LAN, and its name was chosen for a private
/// bridge. Sent unchecked, a name such as `nas` could take over the DNS record of a real device.
fn is_own(endpoint: &Endpoint, name: &str) -> bool {
    let mut own = chosen_hostname(&endpoint.container).into_iter().chain(container_name(&endpoint.container));
    endpoint.exposed.is_none() && own.any(|own| own.eq_ignore_ascii_case(name))
}

fn neighbors<'a>(registry: &'a Registry, network: &Network) -> Vec<&'a Endpoint> {
    [registry.endpoints.on(&network.id), registry.remote.on(&network.id)].concat()
}

/// Returns the name for the first request of `client`. `fallback` applies if the container has no name.
pub(super) fn at_start(
    cx: &Context,
    network: &Network,
    request: &EndpointRequest,
    client: MacAddr,
    fallback: Option<&str>,
) -> Option<String> {
    let container = &request.container;
    let mut names = Vec::from_iter(chosen_hostname(container));
    let registry = cx.registry.lock();
    if network.settings.mdns {
        names.extend(previous_name(&registry, network, container, client));
    }
    if request.exposed.is_none() {
        names.extend(container_name(container).or(fallback.map(str::to_owned)));
    }

    if network.settings.mdns {
        let others = neighbors(&registry, network);
        names.retain(|name| !others.iter().any(|other| may_have(other, name)));
    }
    names.into_iter().find(|name| !cx.this_host.is_called(name))
}

/// Returns the name for a running endpoint that holds `local_name`, or `None` if it should keep the one that it has.
pub(super) fn of_running(
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    local_name: Option<String>,
) -> Option<String> {
    if network.settings.mdns && !network.settings.internal {
        return local_name;
    }

    let hostname = if endpoint.options.labels.compose().is_job() { None } else { chosen_hostname(&endpoint.container) };
    hostname.into_iter().chain(container_name(&endpoint.container)).find(|name| !cx.this_host.is_called(name))
}

/// Returns the name that the container had on the server when it stopped.
fn previous_name(registry: &Registry, network: &Network, container: &Container, client: MacAddr) -> Option<String> {
    let slot = kept::slot_of(registry, network, client)?;
    let (leases, tenancy) = slot.kept_leases()?;
    // The client identifier, and with it the lease, may be inherited from another container, such as a finished job.
    // The name in the lease is then that container's, and must not be reused.
    if container.name.is_none() || tenancy.assignment.holder.container.name != container.name {
        return None;
    }
    leases.v4.client.hostname.clone()
}

/// Returns whether `endpoint` has `name` in `.local`, or may be about to.
fn may_have(endpoint: &Endpoint, name: &str) -> bool {
    let wanted = mdns::names(endpoint).into_iter().map(|wanted| wanted.label);
    wanted.chain(chosen_hostname(&endpoint.container)).any(|other| other.eq_ignore_ascii_case(name))
}

fn container_name(container: &Container) -> Option<String> {
    container.name.as_ref().map(Name::as_str).map(|name| container.name_on_lan(name))
}

/// Returns the container's hostname if its user chose one. The server appends its own domain.
fn chosen_hostname(container: &Container) -> Option<String> {
    let label = container.hostname.as_ref()?.as_str().split('.').next()?;
    let is_generated = label.len() == SHORT_ID_LEN && label.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_generated { None } else { Some(container.name_on_lan(label)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_context::TestContext;

    #[test]
    fn hostname_is_preferred_unless_it_is_generated_or_belongs_to_another() {
        let fixture = TestContext::new();
        let network = fixture.add_network("macvlan", &[("parent", "eth0"), ("mdns", "true")]);
        let mut sibling = fixture.endpoint(&network, 5);
        sibling.container.hostname = Container::field("films");
        fixture.register(&sibling);

        for (hostname, name, expected) in [
            ("pihole", "dns-1", Some("pihole")),
            ("wiki.example.net", "web", Some("wiki")),
            ("341ca2933b89", "web", Some("web")),
            ("", "web", Some("web")),
            ("341ca2933b89", "", None),
            ("Films", "web", Some("web")),
            (&fixture.cx.this_host.name, "web", Some("web")),
        ] {
            let container =
                Container { hostname: Container::field(hostname), name: Container::field(name), ..Default::default() };
            let mut request = EndpointRequest { container, ..EndpointRequest::default() };
            let chosen = at_start(&fixture.cx, &network, &request, MacAddr([2; 6]), None);
            assert_eq!(chosen.as_deref(), expected, "{hostname}");

            request.exposed = Some(model::ExposedTarget { service: "web".into(), runtime: None, forwards: Vec::new() });
            request.container.hostname = None;
            assert_eq!(at_start(&fixture.cx, &network, &request, MacAddr([2; 6]), None), None);
        }
    }
}
