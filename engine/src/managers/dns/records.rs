//! Converts endpoints to the records that the DNS server uses.

use std::net::IpAddr;

use kernel::Netns;
use model::dns::{Availability, DnsEndpoint, LocalDnsEndpoint};
use model::{Container, Endpoint, EndpointId, Name, Network, Resolver, Runtime};

use crate::context::Context;
use crate::interfaces::namespaces;
use crate::managers::dns::podman::OtherNetworks;
use crate::managers::dns::{DnsManager, is_internal, mdns, podman, resolver};
use crate::registry::{Registry, trust};

impl DnsManager {
    /// Returns the record of an endpoint, or `None` if its network is unknown. `sources` are additional addresses from
    /// which the endpoint may send queries.
    pub(super) fn endpoint_record(
        &self,
        cx: &Context,
        registry: &Registry,
        endpoint: &Endpoint,
        mut sources: Vec<IpAddr>,
    ) -> Option<DnsEndpoint> {
        let network = registry.networks.get(&endpoint.network)?;
        if endpoint.is_guarded(network) {
            // The DNS server identifies a client by its source address, and `sources` come from the container's
            // interface. It could add a neighbor's address there, so accept only those derived from its MAC address.
            sources.retain(|address| plan::guard::is_autoconfigured(endpoint, *address));
        }

        let mut addresses = endpoint.ips(network);
        addresses.retain(|address| endpoint.allows_family_of(*address));

        let mdns =
            mdns::is_enabled(registry, network).then(|| self.mdns_record(cx, registry, network, endpoint, &addresses));
        let availability = self.availability(endpoint);
        let is_local = registry.endpoints.contains_key(&endpoint.id);
        let sandbox = if endpoint.exposed.is_some() {
            // An exposed endpoint is not in its container, but in the namespace that all exposed addresses share. The
            // DNS server treats the endpoints of one sandbox as one client, so omit that namespace.
            None
        } else if is_local && namespaces::netns_of(&endpoint.attachment) != Netns::Host {
            Some(endpoint.attachment.namespace.clone())
        } else {
            // A Docker container's queries are redirected before Docker moves the interface into it. Until then, the
            // endpoint is in the host's namespace, so take the container's from the redirect.
            self.redirected_sandbox(&endpoint.id)
        };

        Some(DnsEndpoint {
            id: endpoint.id.clone(),
            name: endpoint.name.to_string(),
            aliases: aliases(cx, endpoint),
            namespace: endpoint.container.namespace.as_ref().map(Name::to_string),
            rootless: endpoint.container.rootless,
            project: endpoint.options.labels.project().map(str::to_owned),
            network: network.name.to_string(),
            addresses,
            availability,
            internal: is_internal(network),
            sandbox,
            restricted: restricted_names(endpoint),
            hidden: is_internal(network) || !network.settings.dns || !trust::is_accepted(registry, network),
            mdns,
            local: is_local.then(|| self.local_record(registry, network, endpoint, sources)),
        })
    }

    /// Returns the DNS settings in the endpoint's DHCP lease.
    pub(crate) fn lease_of(&self, endpoint: &Endpoint) -> Resolver {
        self.leases.dns_of(endpoint).as_ref().map(resolver::lease_settings).unwrap_or_default()
    }

    /// Records the servers in an endpoint's lease that policies keep it from asking itself.
    pub(crate) fn close_servers(&self, cx: &Context, id: &EndpointId, servers: &[IpAddr]) {
        let previous = self.closed_servers.lock().insert(id.clone(), servers.to_vec());
        if previous.unwrap_or_default() != servers {
            cx.registry.lock().endpoints.republish(id);
        }
    }

    fn availability(&self, endpoint: &Endpoint) -> Availability {
        if self.down_hosts.lock().contains(&endpoint.host) {
            Availability::HostDown
        } else if endpoint.not_ready {
            Availability::NotReady
        } else {
            Availability::Ready
        }
    }

    /// Returns what the DNS server needs to answer the queries of a local endpoint.
    fn local_record(
        &self,
        registry: &Registry,
        network: &Network,
        endpoint: &Endpoint,
        sources: Vec<IpAddr>,
    ) -> LocalDnsEndpoint {
        let OtherNetworks { bridges, podman_id, has_rootless_bridge, .. } = self.other_networks(&endpoint.id);
        let described = podman::is_roots(endpoint).then_some(&endpoint.container);
        let isolated = plan::dns::on_lan(network).is_some() && !network.settings.host_access;
        let lease = self.lease_of(endpoint);
        let mut closed_servers = self.closed_servers.lock().get(&endpoint.id).cloned().unwrap_or_default();
        if isolated {
            closed_servers.extend(lease.servers.iter().filter(|server| registry.addresses.excluded.is_local(**server)));
        }

        LocalDnsEndpoint {
            sources,
            verified: network.settings.driver.has_stored_peers() && network.settings.routers.is_empty(),
            isolated,
            lease,
            closed_servers,
            redirect: self.redirect_of(registry, &endpoint.id).unwrap_or_default(),
            upstreams: self.upstreams.lock().get(&endpoint.id).cloned(),
            bridges,
            podman_id,
            has_rootless_bridge,
            chosen: described.and_then(|container| container.dns_servers.clone()).unwrap_or_default(),
            project_names: described.and_then(|container| container.project_names.clone()).unwrap_or_default(),
            awaited: self.awaited(endpoint),
        }
    }
}

/// Returns an endpoint's aliases, followed by its container's hostname and short ID, and the name of its Nomad task
/// group.
fn aliases(cx: &Context, endpoint: &Endpoint) -> Vec<String> {
    let mut aliases: Vec<String> = endpoint.aliases.iter().map(Name::to_string).collect();
    if let Some(hostname) = &endpoint.container.hostname
        && !endpoint.options.labels.compose().is_job()
        && !cx.this_host.is_called(hostname.as_str())
        && *hostname != endpoint.name
        && !endpoint.aliases.contains(hostname)
    {
        // Reverse lookups prefer the first alias, which must not be the hostname.
        if aliases.is_empty() {
            aliases.push(endpoint.name.to_string());
        }
        aliases.push(hostname.to_string());
    }

    // Docker resolves the short ID, which is also the default hostname. Podman passes it as an alias.
    if endpoint.is_docker()
        && !aliases.is_empty()
        && let Some(id) = endpoint.container.short_id()
    {
        aliases.push(id.to_owned());
    }
    if let Some(group) = group_name(&endpoint.container) {
        aliases.push(group);
    }
    aliases
}

/// Returns `GROUP.JOB` for a Nomad allocation.
fn group_name(container: &Container) -> Option<String> {
    Some(format!("{}.{}", container.group.as_ref()?, container.name.as_ref()?))
}

/// Returns the dotted names that were not chosen as DNS names by someone who controls the host: the names of pods,
/// jobs and groups, which any tenant can choose, and hostnames. They could otherwise shadow public names.
fn restricted_names(endpoint: &Endpoint) -> Vec<String> {
    // An exposed service's container is not on this network. If its aliases resolved as short names there, exposing a
    // service could change where other containers' lookups lead. All of them are restricted, with or without a dot.
    if endpoint.exposed.is_some() {
        return endpoint.aliases.iter().map(Name::to_string).collect();
    }

    let container = &endpoint.container;
    let is_pod = endpoint.owner.as_ref().is_some_and(|owner| owner.runtime == Runtime::Cni);

    let mut names = Vec::new();
    if is_pod {
        names.push(endpoint.name.to_string());
        if let Some(name) = &container.name {
            names.push(name.to_string());
        }
    }
    if let Some(hostname) = &container.hostname
        && container.name.as_ref() != Some(hostname)
    {
        names.push(hostname.to_string());
    }
    if let Some(group) = group_name(container) {
        names.push(group);
    }

    names.retain(|name| name.contains('.'));
    names
}
