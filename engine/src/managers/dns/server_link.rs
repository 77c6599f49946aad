//! Manages the DNS server's interface on macvlan and ipvlan networks.
//!
//! The interface has its own namespace and exists while the network has local endpoints. Overlays do not need one,
//! because the DNS server listens on their gateway addresses.

use kernel::{Netns, SandboxPath};
use model::{Endpoint, Network};

use crate::Error;
use crate::context::Context;
use crate::context::locks::Lock;
use crate::interfaces::{links, namespaces};

/// Updates the network's DNS interface to match the local endpoints.
///
/// Connectivity does not depend on it, so a failure is only logged, and the next audit retries.
pub(crate) fn refresh_dns_link(cx: &Context, network: &Network) {
    if let Err(error) = reconcile_dns_link(cx, network) {
        tracing::warn!(
            network = %network.name, %error,
            "failed to set up the DNS interface; containers cannot resolve names"
        );
    }
}

/// Updates the DNS interface after `endpoint` was attached or detached, changing only its entries if possible.
pub(super) fn update_dns_entries(cx: &Context, network: &Network, endpoint: &Endpoint) {
    if plan::dns::on_lan(network).is_none() {
        return;
    }

    let is_updated = change_entries(cx, network, endpoint);
    if !is_updated {
        refresh_dns_link(cx, network);
    }
}

/// Adds or removes the entries of one endpoint. Returns `false` if the whole interface must be reconciled instead.
fn change_entries(cx: &Context, network: &Network, endpoint: &Endpoint) -> bool {
    let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
    if cx.registry.lock().endpoints.count_on(&network.id) <= 1 {
        return false;
    }

    let path = namespaces::namespace_path(cx, network);
    let Ok(id) = cx.kernel.namespace(&path) else { return false };
    let Some(parent) = &network.parent else { return false };
    let Ok(Some(parent)) = cx.kernel.host_link(parent) else { return false };

    let ops =
        links::entry_ops(cx, endpoint, |endpoint| plan::dns::link(network, &cx.this_host.id, &[endpoint], parent.mac));
    let applied = cx.kernel.apply(&Netns::Sandbox(SandboxPath { path, id }), plan::dns::tag(network), &ops);
    matches!(applied, Ok(Some(_)))
}

/// Creates, changes or removes the DNS interface after an update of the network.
pub(super) fn update_dns_link(cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
    if plan::dns::on_lan(previous).is_none() || plan::dns::on_lan(network).is_some() {
        return reconcile_dns_link(cx, network);
    }

    let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
    let failed = Error::kernel("disconnect the DNS server from network", &network.name);
    cx.kernel.remove_namespace(&namespaces::namespace_path(cx, network)).map_err(failed)
}

pub(super) fn reconcile_dns_link(cx: &Context, network: &Network) -> Result<(), Error> {
    if plan::dns::on_lan(network).is_none() {
        return Ok(());
    }

    let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
    let failed = Error::kernel("connect the DNS server to network", &network.name);
    let path = namespaces::namespace_path(cx, network);
    let parent = match &network.parent {
        Some(parent) => cx.kernel.host_link(parent).map_err(&failed)?,
        None => None,
    };

    let plan = {
        let registry = cx.registry.lock();
        // The caller's copy may predate an update.
        let network = registry.networks.get(&network.id).unwrap_or(network);
        let endpoints = registry.endpoints.on(&network.id);
        let mac = parent.as_ref().and_then(|parent| parent.mac);
        if endpoints.is_empty() { None } else { plan::dns::link(network, &cx.this_host.id, &endpoints, mac) }
    };
    let Some(plan) = plan else { return cx.kernel.remove_namespace(&path).map_err(&failed) };
    if parent.is_none() {
        // The interface was deleted with its parent, and is recreated when the parent returns.
        return Ok(());
    }

    let id = cx.kernel.create_namespace(&path, false).map_err(&failed)?;
    // Treat the namespace as a sandbox, because it has no bridge ports that need anti-spoofing filters.
    let netns = Netns::Sandbox(SandboxPath { path, id });
    links::converge_link(cx, &netns, &plan).map_err(&failed)
}

#[cfg(test)]
mod tests {
    use kernel::{Kernel, Netns, SandboxPath};
    use model::Network;
    use plan::ObservedLink;

    use crate::interfaces::namespaces::namespace_path;
    use crate::reconcile::repair::reconcile_all;
    use crate::testing::test_host::TestHost;

    /// Returns the DNS interface, if its namespace exists.
    fn link(host: &TestHost, network: &Network) -> Option<ObservedLink> {
        let path = namespace_path(&host.engine.cx, network);
        let id = host.kernel.namespace(&path).ok()?;
        host.kernel.observe(&Netns::Sandbox(SandboxPath { path, id }), None).unwrap().pop()
    }

    #[test]
    fn dns_link_tracks_endpoints_and_is_removed_after_last_detach() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("dns", "true")]);
        assert_eq!(link(&host, &network), None);
        let endpoints = ["a", "b"].map(|name| host.attach(&network, name));
        let observed = link(&host, &network).unwrap();
        assert_eq!(
            (observed.info.name.as_str(), observed.routes.len(), observed.neighbors.len()),
            (plan::dns::LINK, 2, 2)
        );
        host.detach(&endpoints[0]);
        let observed = link(&host, &network).unwrap();
        assert_eq!((observed.routes.len(), observed.neighbors.len()), (1, 1));
        // An audit restores a namespace that was deleted externally.
        host.kernel.remove_namespace(&namespace_path(&host.engine.cx, &network)).unwrap();
        reconcile_all(&host.engine.cx, &host.engine.managers);
        assert_eq!(link(&host, &network).map(|link| link.routes), Some(observed.routes));
        host.detach(&endpoints[1]);
        assert_eq!(host.namespaces(), 0);
    }

    #[test]
    fn only_one_ipvlan_network_per_parent_can_enable_dns() {
        let host = TestHost::new();
        host.network("ipvlan", "n", &[("parent", "eth0"), ("dns", "true")]);
        let second = |options: &[(&str, &str)]| {
            let options = options.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
            let name = "second".into();
            let subnets = vec!["10.8.0.0/24".into()];
            let spec = model::NetworkSpec { name, subnets, options, driver: "ipvlan".into(), ..Default::default() };
            host.engine.create_network(&spec).map(drop)
        };
        let error = second(&[("parent", "eth0"), ("dns", "true")]).unwrap_err();
        assert_eq!(error.code(), model::ErrorCode::ParentInUse, "{error}");
        assert!(error.to_string().contains("dns=true"), "{error}");
        second(&[("parent", "eth0")]).unwrap();
    }

    #[test]
    fn dns_link_is_not_created_when_dns_is_disabled() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let endpoint = host.attach(&network, "a");
        assert_eq!(host.namespaces(), 0);
        assert!(plan::routes(&network, &endpoint).iter().all(|route| route.destination.prefix_len() == 0));
    }
}
