//! Merges the services of all hosts into one list.

use std::collections::{BTreeMap, BTreeSet};

use model::view::{Finding, HostState, HostView};
use model::{EndpointId, HostId, NetworkId, Subject};

use crate::assemble::{Reply, Sources};
use crate::map::{Endpoint, Topology};
use crate::service::{Service, ServiceState};
use crate::urls;

/// Returns the sorted services of every host that the client may see. `topology` must have its endpoints already.
pub(crate) fn merge(sources: &Sources<'_>, topology: &Topology) -> Vec<Service> {
    let endpoints = lan_endpoints(topology);

    let mut services = Vec::new();
    for &(host, reply) in &sources.hosts {
        let own = endpoints.get(&host.id).map(Vec::as_slice).unwrap_or_default();
        for service in of_host(sources, host, reply, own) {
            services.push(Service { host: Some(host.id.clone()), ..service });
        }
    }

    // The sort is stable, so namesakes stay in the order of their hosts.
    services.sort_by(|a, b| (a.title(), &a.name).cmp(&(b.title(), &b.name)));
    services
}

fn lan_endpoints(topology: &Topology) -> BTreeMap<&HostId, Vec<&Endpoint>> {
    let lans: BTreeSet<&NetworkId> =
        topology.networks.iter().filter(|network| urls::is_lan(network)).map(|network| &network.id).collect();

    let mut by_host: BTreeMap<&HostId, Vec<&Endpoint>> = BTreeMap::new();
    for endpoint in topology.endpoints.iter().filter(|endpoint| lans.contains(&endpoint.network)) {
        by_host.entry(&endpoint.host).or_default().push(endpoint);
    }
    by_host
}

/// Returns the services of `host`, which has `endpoints` on its LANs.
fn of_host(sources: &Sources<'_>, host: &HostView, reply: Reply<'_>, endpoints: &[&Endpoint]) -> Vec<Service> {
    let report = match reply {
        Reply::Report(report) => report,
        // An unprivileged client sees only the serving host's services.
        _ if sources.redacted => return Vec::new(),
        _ => {
            let state = if host.status == HostState::Stopped { ServiceState::Stopped } else { ServiceState::Unknown };
            return endpoints.iter().map(|endpoint| of_endpoint(endpoint, state)).collect();
        }
    };

    let mut services = report.services.clone();
    if !host.this {
        remove_foreign_references(&mut services, endpoints);
    }
    mark_problems(&mut services, &report.findings);
    services
}

/// Describes a service that its host has not listed. Only that host knows which ports are open.
fn of_endpoint(endpoint: &Endpoint, state: ServiceState) -> Service {
    Service {
        endpoint: Some(endpoint.id.clone()),
        lan_name: endpoint.mdns_names.first().cloned(),
        url: endpoint.urls.first().cloned(),
        address: endpoint.addresses.first().map(ipnet::IpNet::addr),
        ..Service::detached(endpoint.name.clone(), state)
    }
}

/// Keeps another host from describing an endpoint that is not one of its `endpoints`, and from adding a link that
/// leads anywhere but to the name or address in the same row.
fn remove_foreign_references(services: &mut [Service], endpoints: &[&Endpoint]) {
    let own: BTreeSet<&EndpointId> = endpoints.iter().map(|endpoint| &endpoint.id).collect();
    for service in services {
        service.endpoint.take_if(|id| !own.contains(&*id));
        service.lan_name.take_if(|name| !urls::is_local_name(name));

        let address = service.address.map(|address| address.to_string());
        let hosts = [service.lan_name.as_deref(), address.as_deref()];
        service.url.take_if(|url| !hosts.into_iter().flatten().any(|host| urls::leads_to(url, host)));
    }
}

/// Marks the services that one of their own host's `findings` names.
pub fn mark_problems(services: &mut [Service], findings: &[Finding]) {
    let of_containers = findings.iter().filter(|it| matches!(it.object, Subject::Endpoint | Subject::Container));
    let named: BTreeSet<&String> = of_containers.map(|finding| &finding.name).collect();
    for service in services {
        if named.contains(&service.name) && service.state != ServiceState::Restarting {
            service.state = ServiceState::Problem;
        }
    }
}
