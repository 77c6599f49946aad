//! The name server's link on a LAN's network of this host, in a namespace of its own: there while the network has
//! endpoints here. In an overlay the name server is reached at the gateways, for which nothing is made.

use crate::Error;
use crate::context::Context;
use crate::host::links::converge_link;
use crate::host::namespaces::namespace_path;
use crate::locks::Lock;
use kernel::{Netns, SandboxPath};
use model::Network;

/// Brings the name server's link on a network up to date with the endpoints of this host. Nobody's packets depend
/// on it, so that an attach does not fail for want of it: the next audit tries again.
pub(crate) fn refresh_name_link(cx: &Context, network: &Network) {
    if let Err(error) = make_name_link(cx, network) {
        tracing::warn!(
            network = %network.name, %error,
            "failed to set up the DNS interface; containers cannot resolve names"
        );
    }
}

pub(super) fn make_name_link(cx: &Context, network: &Network) -> Result<(), Error> {
    if plan::dns::on_lan(network).is_none() {
        return Ok(());
    }
    let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
    let failed = || Error::kernel("connect the DNS server to network", &network.name);
    let path = namespace_path(cx, network);
    let parent = network.parent.as_ref().map(|parent| cx.kernel.host_link(parent).map_err(failed()));
    let parent = parent.transpose()?.flatten();
    let plan = {
        let registry = cx.registry.lock();
        let endpoints = registry.endpoints.on(&network.id);
        let mac = parent.as_ref().and_then(|parent| parent.mac);
        plan::dns::link(network, &cx.this_host.id, &endpoints, mac).filter(|_| !endpoints.is_empty())
    };
    let Some(plan) = plan else { return cx.kernel.remove_namespace(&path).map_err(failed()) };
    if parent.is_none() {
        // It went with its parent, and is made when that is back.
        return Ok(());
    }
    let id = cx.kernel.create_namespace(&path, false).map_err(failed())?;
    // To the kernel's side it is a namespace like any other: it has no bridge whose ports are to be kept honest.
    let at = Netns::Sandbox(SandboxPath { path, id });
    converge_link(cx, &at, &plan).map_err(failed())
}

#[cfg(test)]
mod tests {
    use crate::host::namespaces::namespace_path;
    use crate::ops::reconcile::repair::reconcile_all;
    use crate::test_host::TestHost;
    use kernel::{Kernel, Netns, SandboxPath};
    use model::Network;
    use plan::ObservedLink;

    /// The name server's link, if its namespace stands.
    fn link(host: &TestHost, network: &Network) -> Option<ObservedLink> {
        let path = namespace_path(&host.engine.cx, network);
        let id = host.kernel.namespace(&path).ok()?;
        host.kernel.observe(&Netns::Sandbox(SandboxPath { path, id }), None).unwrap().pop()
    }

    #[test]
    fn the_link_knows_the_endpoints_and_goes_with_the_last() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("dns", "true")]);
        assert_eq!(link(&host, &network), None);
        let endpoints = ["a", "b"].map(|name| host.attach(&network, name));
        let seen = link(&host, &network).unwrap();
        assert_eq!((seen.info.name.as_str(), seen.routes.len(), seen.neighbours.len()), (plan::dns::LINK, 2, 2));
        host.detach(&endpoints[0]);
        let seen = link(&host, &network).unwrap();
        assert_eq!((seen.routes.len(), seen.neighbours.len()), (1, 1));
        // What somebody took away is back after an audit, and all of it with the audit's second look the same.
        host.kernel.remove_namespace(&namespace_path(&host.engine.cx, &network)).unwrap();
        reconcile_all(&host.engine.cx, &host.engine.managers);
        assert_eq!(link(&host, &network).map(|link| link.routes), Some(seen.routes));
        host.detach(&endpoints[1]);
        assert_eq!(host.namespaces(), 0);
    }

    #[test]
    fn one_ipvlan_network_of_a_parent_has_names() {
        let host = TestHost::new();
        host.network("ipvlan", "n", &[("parent", "eth0"), ("dns", "true")]);
        let second = |options: &[(&str, &str)]| {
            let options = options.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
            let (name, subnets) = ("second".into(), vec!["10.8.0.0/24".into()]);
            let spec = model::NetworkSpec { name, subnets, options, driver: "ipvlan".into(), ..Default::default() };
            host.engine.create_network(&spec).map(drop)
        };
        let refused = second(&[("parent", "eth0"), ("dns", "true")]).unwrap_err();
        assert_eq!(refused.code(), model::ErrorCode::ParentInUse, "{refused}");
        assert!(refused.to_string().contains("dns=true"), "{refused}");
        second(&[("parent", "eth0")]).unwrap();
    }

    #[test]
    fn networks_that_did_not_ask_for_it_have_none() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let endpoint = host.attach(&network, "a");
        assert_eq!(host.namespaces(), 0);
        assert!(plan::routes(&network, &endpoint).iter().all(|route| route.destination.prefix_len() == 0));
    }
}
