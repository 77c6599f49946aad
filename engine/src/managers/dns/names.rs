//! Lists endpoint names for the API, and the addresses on which the DNS server listens.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use kernel::{Netns, SandboxPath};
use model::dns::DnsListener;
use model::view::NameView;
use model::{Endpoint, Network};

use crate::context::Context;
use crate::interfaces::namespaces;
use crate::managers::dns::{is_internal, mdns};
use crate::registry::{Registry, in_use};

/// Returns the names and addresses of the endpoints on all hosts, oldest first.
pub(crate) fn list(cx: &Context) -> Vec<NameView> {
    let unwatched = cx.records.unwatched_endpoints();
    let registry = cx.registry.lock();

    let mut all: Vec<&Endpoint> = ready_endpoints(&registry).collect();
    // Avoid duplicates if a network became watched after the store was read.
    all.extend(unwatched.iter().filter(|endpoint| registry.remote.get(&endpoint.id).is_none()));
    all.sort_by_key(|endpoint| (endpoint.created, &endpoint.id));
    all.into_iter().filter_map(|endpoint| name_view(&registry, endpoint)).collect()
}

/// Returns the names and addresses of an endpoint, or `None` if its network is unknown.
fn name_view(registry: &Registry, endpoint: &Endpoint) -> Option<NameView> {
    let aliases = if endpoint.container.rootless
        && let Some(user) = &endpoint.container.namespace
    {
        endpoint.aliases.iter().map(|alias| format!("{alias}.{user}")).collect()
    } else {
        endpoint.aliases.iter().map(ToString::to_string).collect()
    };

    Some(NameView {
        name: endpoint.name.to_string(),
        aliases,
        network: registry.networks.get(&endpoint.network)?.name.to_string(),
        host: in_use::host_name(registry, &endpoint.host),
        addresses: endpoint.addresses().map(|address| address.addr()).collect(),
    })
}

/// Returns the addresses on which the DNS server must listen, each with its network namespace.
pub(crate) fn dns_listeners(cx: &Context) -> Vec<(DnsListener, Netns)> {
    listeners_of(cx, None)
}

/// Like [`dns_listeners`], but skips the known networks that `names` does not list, if it is set.
pub(super) fn listeners_of(cx: &Context, names: Option<&BTreeSet<String>>) -> Vec<(DnsListener, Netns)> {
    let networks: Vec<_> = {
        let registry = cx.registry.lock();
        let is_local = |network: &&Network| network.settings.dns && registry.endpoints.count_on(&network.id) > 0;
        match names {
            Some(names) => names
                .iter()
                .filter_map(|name| registry.networks.named(name))
                .filter(|network| registry.networks.is_ready(&network.id))
                .filter(is_local)
                .cloned()
                .collect(),
            None => registry.ready_networks().filter(is_local).cloned().collect(),
        }
    };

    let mut listeners = Vec::new();
    for network in networks {
        let path = namespaces::namespace_path(cx, &network);
        // Skip a namespace that is still being created or was just removed.
        let Ok(id) = cx.kernel.namespace(&path) else { continue };
        let unicast = plan::dns::listen_addresses(&network).into_iter();
        let mut addresses: Vec<SocketAddr> = unicast.map(|address| (address, plan::dns::PORT).into()).collect();
        if mdns::is_enabled(&cx.registry.lock(), &network) {
            addresses.push((model::mdns::GROUP_IPV4, model::mdns::PORT).into());
        }

        for address in addresses {
            let listener = DnsListener {
                network: Some(network.name.to_string()),
                internal: is_internal(&network),
                namespace: Some(id.clone()),
                sandbox: None,
                address,
            };
            listeners.push((listener, Netns::Sandbox(SandboxPath { path: path.clone(), id: id.clone() })));
        }
    }

    let unknown = cx.registry.lock().orphans.name_servers().to_vec();
    listeners.extend(unknown.into_iter().map(|(listener, at)| (listener, Netns::Sandbox(at))));
    listeners
}

/// Returns the local and remote endpoints, except those being attached or detached.
pub(super) fn ready_endpoints(registry: &Registry) -> impl Iterator<Item = &Endpoint> {
    let local = registry.endpoints.values().filter(|endpoint| !registry.endpoints.is_changing(&endpoint.id));
    local.chain(registry.remote.values())
}
