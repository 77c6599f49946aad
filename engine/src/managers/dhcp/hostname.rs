//! Chooses the name under which a DHCP server registers a container in its DNS zone.
//!
//! Servers such as dnsmasq give a name to the latest client that sends it. On a network with `.local` names, the server
//! therefore learns a service's name only after the probes of multicast DNS have shown that it is the container's.

use model::{Container, Endpoint, MacAddr, Name, Network, mdns};

use crate::context::Context;
use crate::managers::dhcp::kept;
use crate::registry::Registry;

/// The length of the hostname that Docker and Podman derive from a container's ID.
const SHORT_ID_LEN: usize = 12;

/// Returns the name for the first request of `client`. `fallback` applies if the container has no name.
pub(super) fn at_start(
    cx: &Context,
    network: &Network,
    container: &Container,
    client: MacAddr,
    fallback: Option<&str>,
) -> Option<String> {
    let mut names = Vec::from_iter(chosen_hostname(container));
    let registry = cx.registry.lock();
    if network.settings.mdns {
        names.extend(previous_name(&registry, network, container, client));
    }
    names.extend(container_name(container).or(fallback.map(str::to_owned)));

    if network.settings.mdns {
        let others = [registry.endpoints.on(&network.id), registry.remote.on(&network.id)].concat();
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

    let hostname = if endpoint.options.labels.is_one_off() { None } else { chosen_hostname(&endpoint.container) };
    hostname.into_iter().chain(container_name(&endpoint.container)).find(|name| !cx.this_host.is_called(name))
}

/// Returns the name that the container had on the server when it stopped.
fn previous_name(registry: &Registry, network: &Network, container: &Container, client: MacAddr) -> Option<String> {
    let slot = kept::slot_of(registry, network, client)?;
    let (leases, tenancy) = slot.kept_leases()?;
    // A job can inherit the lease of another.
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
            let chosen = at_start(&fixture.cx, &network, &container, MacAddr([2; 6]), None);
            assert_eq!(chosen.as_deref(), expected, "{hostname}");
        }
    }
}
