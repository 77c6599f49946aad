//! Tells the DNS server which `.local` names endpoints should have, and reports which ones they got.

use std::net::{IpAddr, Ipv6Addr};

use expose::Choices;
use ipnet::IpNet;
use model::mdns::{self, MdnsEndpoint, MdnsName, MdnsStatus, SUFFIX};
use model::view::Finding;
use model::web::WebPort;
use model::{Endpoint, EndpointId, FindingCode, Name, Network, NetworkId};

use crate::context::Context;
use crate::findings;
use crate::managers::dns::{DnsManager, is_internal, names};
use crate::registry::{Registry, in_use, trust};

/// The prefix length of the subnets in which SLAAC works (RFC 4291 section 2.5.1).
const SLAAC_PREFIX_LEN: u8 = 64;

/// Returns whether this host uses multicast DNS on `network`.
pub(super) fn is_enabled(registry: &Registry, network: &Network) -> bool {
    network.settings.mdns && !is_internal(network) && trust::is_accepted(registry, network)
}

/// Returns a link-local address that no other device uses. Nothing is ever sent to it, so it need not be assigned.
fn link_local(endpoint: &Endpoint) -> Option<IpAddr> {
    if let Some(mac) = endpoint.ep_iface.mac {
        return Some(plan::overlay::link_local(mac));
    }
    let prefix = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0);
    Some((prefix | endpoint.ep_iface.addr?.addr().to_ipv6_compatible()).into())
}

fn hostname_label(endpoint: &Endpoint) -> Option<String> {
    mdns::label_of(endpoint.container.hostname.as_ref()?.as_str())
}

impl DnsManager {
    /// Returns the names to publish for an endpoint. The host's is never one of them, even if nothing defends it.
    pub(crate) fn permitted_names(&self, cx: &Context, endpoint: &Endpoint) -> Vec<MdnsName> {
        let is_local = endpoint.host == cx.this_host.id;
        let mut names =
            if is_local { self.given_names.lock().names_of(endpoint) } else { mdns::remote_names(endpoint) };
        names.retain(|name| !cx.this_host.is_called(&name.label));
        names
    }

    /// Returns the port to which the given name of a local `endpoint` led while its container was exposed.
    pub(crate) fn given_web_port(&self, registry: &Registry, endpoint: &Endpoint) -> Option<WebPort> {
        let network = registry.networks.get(&endpoint.network)?;
        let choices = self.given_names.lock();
        if network.name.as_str() == choices.network { choices.web_port_of(endpoint) } else { None }
    }

    /// Applies the names that `trunkline expose` has given out to the services that have since moved to a network.
    pub(crate) fn set_given_names(&self, cx: &Context, choices: &Choices) {
        let registry = cx.registry.lock();
        let previous = std::mem::replace(&mut *self.given_names.lock(), choices.clone());
        for endpoint in registry.endpoints.values() {
            if previous.names_of(endpoint) != choices.names_of(endpoint) {
                registry.endpoints.republish(&endpoint.id);
            }
        }
    }

    /// Describes an endpoint that has `addresses` to the DNS server's responder.
    pub(super) fn mdns_record(
        &self,
        cx: &Context,
        registry: &Registry,
        network: &Network,
        endpoint: &Endpoint,
        addresses: &[IpAddr],
    ) -> MdnsEndpoint {
        let assigned = endpoint.ep_iface.addresses();
        let ipv6 = addresses.iter().filter(|address| address.is_ipv6());
        let advertised = ipv6.filter_map(|address| IpNet::new(*address, SLAAC_PREFIX_LEN).ok());
        MdnsEndpoint {
            names: self.permitted_names(cx, endpoint),
            mac: registry.endpoints.mac_on_lan(network, endpoint),
            link_local: link_local(endpoint),
            held: self.mdns.lock().get(&endpoint.id).map(|status| status.held.clone()).unwrap_or_default(),
            subnets: assigned.chain(advertised).map(|address| address.trunc()).collect(),
            created: endpoint.created,
        }
    }

    /// Records the DNS server's report on an endpoint, without any names that the endpoint did not ask for.
    pub(super) fn set_mdns_status(&self, cx: &Context, mut status: MdnsStatus) {
        let registry = cx.registry.lock();
        let Some(endpoint) = registry.endpoints.get(&status.endpoint) else { return };
        let Some(network) = registry.networks.get(&endpoint.network) else { return };
        if !is_enabled(&registry, network) {
            return;
        }

        let wanted: Vec<String> = self.permitted_names(cx, endpoint).into_iter().map(|name| name.label).collect();
        status.held.retain(|label| wanted.contains(label));
        status.conflicts.retain(|(label, _)| wanted.contains(label));
        self.offer_to_router(cx, &registry, &status);

        let known = self.mdns.lock().get(&endpoint.id).map(|known| known.conflicts.clone()).unwrap_or_default();
        for (name, other) in status.conflicts.iter().filter(|conflict| !known.contains(conflict)) {
            let is_kept = status.held.contains(name);
            tracing::debug!(endpoint = %endpoint.display_name(), name, %other, is_kept, "mDNS name conflict");
        }

        let held = status.held.clone();
        let previous = self.mdns.lock().insert(endpoint.id.clone(), status);
        if previous.map(|previous| previous.held).unwrap_or_default() != held {
            registry.endpoints.republish(&endpoint.id);
        }
    }

    /// Returns the DNS server's latest report on an endpoint.
    pub(crate) fn mdns_status(&self, id: &EndpointId) -> Option<MdnsStatus> {
        self.mdns.lock().get(id).cloned()
    }

    /// Returns the `.local` names that an endpoint holds.
    pub(super) fn mdns_names(&self, id: &EndpointId) -> Vec<String> {
        let statuses = self.mdns.lock();
        statuses.get(id).into_iter().flat_map(|status| &status.held).map(|label| format!("{label}{SUFFIX}")).collect()
    }

    /// Reports the names that the host, devices or other services hold or answer for.
    pub(crate) fn mdns_conflicts(&self, cx: &Context) -> Vec<Finding> {
        let statuses: Vec<MdnsStatus> = self.mdns.lock().values().cloned().collect();
        let registry = cx.registry.lock();

        let mut found = Vec::new();
        for status in &statuses {
            let Some(endpoint) = registry.endpoints.get(&status.endpoint) else { continue };
            let mut problems = Vec::from_iter(conflict_with_host(cx, endpoint, status));
            for (label, address) in &status.conflicts {
                problems.extend(conflict(&registry, endpoint, status, label, *address));
            }
            for problem in problems {
                found.push(findings::endpoint_finding(FindingCode::MdnsNameConflict, endpoint, problem));
            }
        }
        for endpoint in registry.endpoints.values() {
            if registry.networks.get(&endpoint.network).is_some_and(|network| is_enabled(&registry, network)) {
                found.extend(self.withheld_names(endpoint, &statuses));
            }
        }
        found
    }

    /// Reports the names that `endpoint` does not ask for, because `trunkline expose` has given them to other services.
    fn withheld_names(&self, endpoint: &Endpoint, statuses: &[MdnsStatus]) -> Vec<Finding> {
        let choices = self.given_names.lock();
        let mut found = Vec::new();
        for name in mdns::names(endpoint) {
            let Some(service) = choices.withholder(endpoint, &name) else { continue };
            let has_own_name = statuses.iter().any(|it| it.endpoint == endpoint.id && holds_chosen_name(endpoint, it));
            if !(has_own_name && mdns::is_service(endpoint, &name.label)) {
                let taken = name_is_taken(endpoint, &name.label, &format!("the service {service}"));
                let problem = format!("{taken} or, if that service is gone, run `trunkline expose --undo {service}`");
                found.push(findings::endpoint_finding(FindingCode::MdnsNameConflict, endpoint, problem));
            }
        }
        found
    }
}

/// Describes the conflict with `address` about one of the endpoint's names, unless it is harmless.
fn conflict(
    registry: &Registry,
    endpoint: &Endpoint,
    status: &MdnsStatus,
    label: &str,
    address: IpAddr,
) -> Option<String> {
    let container = container_at(registry, &endpoint.network, address);
    if status.held.iter().any(|held| held == label) {
        return Some(format!(
            "container {} also answers for {label}{SUFFIX}, so devices may connect to it instead; hint: stop that \
             container, or give its mDNS responder another name",
            container?
        ));
    }

    if has_exposed_name(endpoint, status) {
        return None;
    }
    let holder = endpoint_at(registry, &endpoint.network, address);
    let project = endpoint.options.labels.project();
    let is_namesake = project.is_some()
        && holder.is_some_and(|holder| holder.options.labels.project() == project)
        && label.eq_ignore_ascii_case(&endpoint.display_name());
    match container {
        // Many projects have a service called `web` or `db`, and only one can hold that name. If they are in folders of
        // one name, their containers' names are equal too. Losing such a name to another container is not worth a
        // finding if this one holds a hostname or an alias instead.
        Some(_) if (mdns::is_service(endpoint, label) || is_namesake) && holds_chosen_name(endpoint, status) => None,
        Some(name) => Some(name_is_taken(endpoint, label, &format!("container {name}"))),
        None => Some(name_is_taken(endpoint, label, &format!("the device at {address}"))),
    }
}

/// Describes an endpoint that asks for the host's name, unless it is known by another.
fn conflict_with_host(cx: &Context, endpoint: &Endpoint, status: &MdnsStatus) -> Option<String> {
    let label = mdns::names(endpoint).into_iter().map(|name| name.label).find(|label| cx.this_host.is_called(label))?;
    // A monitoring container is often given the host's name as its hostname, only so that it displays that name. Nobody
    // expects to reach it that way, so this is a conflict only if the name is an alias too.
    let is_only_hostname = hostname_label(endpoint).as_ref() == Some(&label)
        && endpoint.aliases.iter().all(|alias| !alias.as_str().eq_ignore_ascii_case(&label));
    if is_only_hostname || has_exposed_name(endpoint, status) || holds_chosen_name(endpoint, status) {
        return None;
    }
    Some(name_is_taken(endpoint, &label, "this host"))
}

fn name_is_taken(endpoint: &Endpoint, label: &str, holder: &str) -> String {
    if endpoint.exposed.is_some() {
        return format!(
            "{label}{SUFFIX} was given to this service, but now leads to {holder}; hint: rename that one, or give up \
             the name with `trunkline expose {} --name {label}-2`",
            endpoint.display_name()
        );
    }
    format!(
        "{label}{SUFFIX} belongs to {holder}, so this container does not have that name; hint: give it a name of its \
         own with a hostname, a network alias or another service name"
    )
}

/// Returns the name of the container that has `address` on the network `id`, as "NAME on HOST" if it is remote.
pub(crate) fn container_at(registry: &Registry, id: &NetworkId, address: IpAddr) -> Option<String> {
    let found = endpoint_at(registry, id, address)?;
    if registry.endpoints.get(&found.id).is_some() {
        return Some(found.display_name());
    }
    let host = in_use::host_name(registry, &found.host).unwrap_or_else(|| "another host".into());
    Some(format!("{} on {host}", found.display_name()))
}

fn endpoint_at<'a>(registry: &'a Registry, id: &NetworkId, address: IpAddr) -> Option<&'a Endpoint> {
    let network = registry.networks.get(id)?;
    names::ready_endpoints(registry).find(|other| other.network == *id && other.ips(network).contains(&address))
}

/// Returns whether the endpoint holds a hostname or an alias. Its container's name does not count, because it has that
/// in any case, and its users may still expect the service's name.
fn holds_chosen_name(endpoint: &Endpoint, status: &MdnsStatus) -> bool {
    let hostname = endpoint.container.hostname.as_ref().and_then(|hostname| hostname.as_str().split('.').next());
    status.held.iter().any(|label| {
        hostname.is_some_and(|hostname| label.eq_ignore_ascii_case(hostname))
            || !label.eq_ignore_ascii_case(&endpoint.display_name())
    })
}

/// Returns whether an exposed endpoint holds the name in its URL. Its other names are only a convenience.
fn has_exposed_name(endpoint: &Endpoint, status: &MdnsStatus) -> bool {
    endpoint.exposed.is_some() && endpoint.aliases.first().map(Name::as_str) == status.held.first().map(String::as_str)
}
