//! Endpoints' links that no record knows: this host's store was lost, and the containers run on. They keep their
//! network. Their addresses are given to nobody else: a network that is made keeps them free.

use crate::Error;
use crate::context::Context;
use crate::findings::with_gc_hint;
use crate::host::namespaces::{links_of_overlay, unrecorded_namespaces};
use crate::managers::egress::published_ports::noted_published;
use crate::registry::orphans::{UnknownLink, UnknownLinks};
use kernel::{Netns, SandboxPath};
use model::dns::DnsListener;
use model::view::Finding;
use model::{FindingCode, Vni};
use plan::{LinkInfo, LinkTag, Neighbour, ObservedKind, ObservedLink, Op};
use std::collections::BTreeSet;
use std::path::Path;

/// What the titles of an endpoint's links begin with: the one on its network, and an overlay's way out.
const TITLES: [&str; 2] = ["trunkline endpoint ", "trunkline way out of endpoint "];

/// At the start: looks into all namespaces, because an older copy of the store may have been put in its place.
pub(super) fn find_unknown_links(cx: &Context) -> Result<(), Error> {
    let links = unknown_links_in_sandboxes(cx)?;
    for link in &links {
        let addresses: Vec<_> = link.addresses.iter().map(ToString::to_string).collect();
        tracing::warn!(
            interface = link.description,
            addresses = addresses.join(", "),
            "container interface is not in the store, which may have been lost or restored from a backup"
        );
    }
    if links.is_empty() {
        return Ok(());
    }
    let namespaces = unrecorded_namespaces(cx)?;
    let vnis = namespaces.iter().flat_map(|path| vnis_in(cx, path)).collect();
    let noted = noted_published(cx);
    let mut registry = cx.registry.lock();
    registry.unknown_links = UnknownLinks::new(links, vnis, noted);
    drop(registry);
    let name_servers = namespaces.iter().flat_map(|path| name_servers_in(cx, path)).collect();
    let mut registry = cx.registry.lock();
    registry.unknown_links.set_name_servers(name_servers);
    registry.refresh_outsiders();
    Ok(())
}

fn known_tags(cx: &Context) -> BTreeSet<u32> {
    let tags = |e: &model::Endpoint| [LinkTag::of(e.id.as_str()).0, plan::overlay::egress_tag(e).0];
    cx.registry.lock().endpoints.values().flat_map(tags).collect()
}

fn unknown_links_in_sandboxes(cx: &Context) -> Result<Vec<UnknownLink>, Error> {
    let known = known_tags(cx);
    let mut found = Vec::new();
    for sandbox in cx.kernel.sandboxes().map_err(Error::kernel("list", "orphaned interfaces"))? {
        // One that has ended meanwhile has no links.
        let seen = cx.kernel.observe(&Netns::Sandbox(sandbox.clone()), None).unwrap_or_default();
        let unknown = seen.into_iter().filter(|link| !known.contains(&link.info.group));
        found.extend(unknown.filter_map(|link| unknown_link(&sandbox, link)));
    }
    Ok(found)
}

fn vnis_in(cx: &Context, path: &Path) -> Vec<Vni> {
    let vni = |link: &ObservedLink| match &link.info.kind {
        ObservedKind::Vxlan(vxlan) => Some(vxlan.vni),
        _ => None,
    };
    links_of_overlay(cx, path).iter().filter_map(vni).collect()
}

/// Where links without records ask for names: the link that says so on a LAN, an overlay's bridge.
fn name_servers_in(cx: &Context, path: &Path) -> Vec<(DnsListener, SandboxPath)> {
    let Ok(id) = cx.kernel.namespace(path) else { return Vec::new() };
    let links = links_of_overlay(cx, path);
    let registry = cx.registry.lock();
    let unknown = &registry.unknown_links;
    let mut found = Vec::new();
    for link in links {
        let Some((title, network)) = link.info.alias.as_deref().and_then(|alias| alias.split_once("network ")) else {
            continue;
        };
        let internal = match title {
            _ if !unknown.are_on(network) => continue,
            "trunkline name server of " => false,
            "trunkline name server of internal " => true,
            "trunkline br0 of " => !unknown.leave(network),
            _ => continue,
        };
        found.extend(link.addresses.iter().map(|address| {
            let (network, namespace) = (Some(network.to_owned()), Some(id.clone()));
            let address = (address.addr(), plan::dns::PORT).into();
            let at = SandboxPath { path: path.to_owned(), id: id.clone() };
            (DnsListener { network, internal, namespace, address }, at)
        }));
    }
    found
}

/// Forgets those that are gone by now.
pub(super) fn refresh_unknown_links(cx: &Context) {
    let listed = cx.registry.lock().unknown_links.links().to_vec();
    if listed.is_empty() {
        return;
    }
    let known = known_tags(cx);
    let is_gone = |link: &UnknownLink| {
        known.contains(&link.tag.0)
            || match cx.kernel.observe(&Netns::Sandbox(link.sandbox.clone()), Some(&[link.tag])) {
                Ok(seen) => seen.is_empty(),
                Err(error) => error.is_namespace_gone(),
            }
    };
    let gone: Vec<UnknownLink> = listed.into_iter().filter(is_gone).collect();
    if gone.is_empty() {
        return;
    }
    let mut registry = cx.registry.lock();
    registry.unknown_links.remove(&gone);
    registry.refresh_outsiders();
}

/// Links that Docker brought back from containers that no record knows: nobody came for them.
fn left_links(cx: &Context) -> Result<Vec<LinkInfo>, Error> {
    let links = cx.kernel.host_links().map_err(Error::kernel("list", "host interfaces"))?;
    let registry = cx.registry.lock();
    let known: BTreeSet<u32> = registry.runtimes.handoffs().keys().map(|id| LinkTag::of(id.as_str()).0).collect();
    Ok(links.into_iter().filter(|link| is_left(link) && !known.contains(&link.group)).collect())
}

pub(super) fn check_left_links(cx: &Context) -> Result<Vec<Finding>, Error> {
    Ok(left_links(cx)?.iter().map(orphaned_interface).map(with_gc_hint).collect())
}

pub(super) fn collect_left_links(cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
    let mut done = Vec::new();
    for link in left_links(cx)? {
        if !dry_run {
            let removed = cx.kernel.apply(&Netns::Host, LinkTag(link.group), &[Op::DelLink]);
            removed.map_err(Error::kernel("remove interface", &link.name))?;
        }
        done.push(orphaned_interface(&link));
    }
    Ok(done)
}

/// What `check` says of them.
pub(super) fn check_unknown_links(cx: &Context) -> Vec<Finding> {
    refresh_unknown_links(cx);
    let registry = cx.registry.lock();
    let told = |link: &UnknownLink| {
        let path = link.sandbox.path.to_string_lossy();
        let process = path.strip_prefix("/proc/").and_then(|rest| rest.split_once('/')).map(|(process, _)| process);
        let run = process.map(|process| format!("; with `trunkline run`, use `kill {process}` and start it again"));
        let problem = format!(
            "interface is not in the store, which may have been lost or restored from a backup; hint: restart the \
             container (with Docker, recreate the container and its network{})",
            run.unwrap_or_default()
        );
        Finding::new(FindingCode::UnknownContainerInterface, "link", &link.description, problem)
    };
    registry.unknown_links.links().iter().filter(|link| link.way_out.is_empty()).map(told).collect()
}

fn orphaned_interface(link: &LinkInfo) -> Finding {
    Finding::new(FindingCode::OrphanedInterface, "link", &link.name, "orphaned interface")
}

/// Whether it is a link that waits for an engine, by its name, its mark and its alias, which all three say the same.
pub(super) fn is_left(link: &LinkInfo) -> bool {
    let Some(id) = link.name.strip_prefix("tl").filter(|id| id.len() == 12) else { return false };
    let says = link.alias.as_deref().and_then(|alias| alias.strip_prefix(TITLES[0]));
    says.is_some_and(|says| says.starts_with(id)) && link.has_tag(LinkTag::of(id)) && !link.up
}

/// A link that says it is an endpoint's; none: it is another.
fn unknown_link(sandbox: &SandboxPath, link: ObservedLink) -> Option<UnknownLink> {
    let alias = link.info.alias.as_deref()?;
    let (title, endpoint) = TITLES.iter().enumerate().find_map(|(n, title)| Some((n, alias.strip_prefix(title)?)))?;
    let neighbour = |address: &ipnet::IpNet| Some(Neighbour { address: address.addr(), mac: link.info.mac? });
    let way_out = link.addresses.iter().filter(|_| title == 1).filter_map(neighbour).collect();
    Some(UnknownLink {
        description: format!("{} in {} ({alias})", link.info.name, sandbox.path.display()),
        endpoint: endpoint.to_owned(),
        sandbox: sandbox.clone(),
        tag: LinkTag(link.info.group),
        addresses: link.addresses,
        way_out,
    })
}

#[cfg(test)]
mod tests {
    use crate::error::Error;
    use crate::managers::egress::bridge::egress_prefixes;
    use crate::ops::reconcile::check::check_host;
    use crate::ops::reconcile::repair::reconcile_all;
    use crate::place;
    use crate::test_host::TestHost;
    use kernel::Kernel;
    use model::Runtime::Docker;
    use model::request::{ConnectRequest, EndpointSpec, Target};
    use model::{EndpointId, FindingCode};
    use std::path::Path;

    fn publish(host: &TestHost, network: &str, sandbox: &str) -> Result<EndpointId, Error> {
        let path = host.kernel.add_namespace(&Path::new("/run/netns").join(sandbox)).path;
        let endpoint = EndpointSpec { publish: vec!["8080:80".parse().unwrap()], ..EndpointSpec::default() };
        let asked = ConnectRequest { target: Target::Path(path), endpoint, define: None };
        host.engine.connect(network, &asked).map(|view| view.id)
    }

    fn published(host: &TestHost) -> Vec<plan::egress::Publication> {
        host.kernel.masquerades().into_values().flat_map(|rules| rules.published).collect()
    }

    /// What runs keeps its overlay, its way out and its ports, until it ends.
    #[test]
    fn overlays_outlive_a_lost_store() {
        let mut host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let id = publish(&host, "n", "a").unwrap();
        let endpoint = host.engine.cx.registry.lock().endpoints.get(&id).unwrap().clone();
        let (links, bridge, ports) =
            (host.made_links(), egress_prefixes(&host.engine.managers.egress), published(&host));
        let way_out = || host.kernel.observe(&kernel::Netns::Host, Some(&[plan::overlay::GATEWAY_TAG])).unwrap();
        let leads = way_out();
        host.lose_store();
        reconcile_all(&host.engine.cx, &host.engine.managers);
        assert_eq!(
            (host.namespaces(), host.made_links(), egress_prefixes(&host.engine.managers.egress)),
            (1, links, bridge)
        );
        let told = check_host(&host.engine.cx, &host.engine.managers).unwrap();
        assert!(matches!(&*told, [one] if one.code == FindingCode::UnknownContainerInterface), "{told:?}");
        assert!(host.engine.gc(false).unwrap().is_empty());

        let next = host.network("overlay", "n", &[]);
        assert_ne!(next.vni, network.vni);
        assert_eq!(publish(&host, "n", "x").unwrap_err().code(), model::ErrorCode::PortInUse);
        let second = host.attach(&next, "b");
        assert_ne!(second.egress, endpoint.egress);
        assert_ne!(second.ep_iface.addr, endpoint.ep_iface.addr);
        assert_eq!(published(&host), ports);
        host.detach(&second);
        assert_eq!((host.namespaces(), host.made_links().len()), (1, 2));
        let now = host.kernel.observe(&kernel::Netns::Host, Some(&[plan::overlay::GATEWAY_TAG])).unwrap();
        assert_eq!(now, leads);

        let place = place::place(&endpoint.attachment);
        host.kernel.destroy_namespace(&place.namespace().unwrap().id);
        reconcile_all(&host.engine.cx, &host.engine.managers);
        assert_eq!((host.namespaces(), host.made_links().len()), (0, 0));
        assert!(check_host(&host.engine.cx, &host.engine.managers).unwrap().is_empty());
        publish(&host, "n", "y").unwrap();
    }

    /// An older copy of the store has the network, and not who came to it since.
    #[test]
    fn an_older_copy_of_the_store_gives_out_no_address_twice() {
        let mut host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let copy = host.copy_of_store();
        let endpoint = host.attach(&network, "a");
        host.replace_store(copy);
        let told = check_host(&host.engine.cx, &host.engine.managers).unwrap();
        assert!(matches!(&*told, [one] if one.code == FindingCode::UnknownContainerInterface), "{told:?}");
        assert_ne!(host.attach(&network, "b").ep_iface.addr, endpoint.ep_iface.addr);
    }

    /// What runs goes on to ask for names, in and outside its network.
    #[test]
    fn name_servers_outlive_a_lost_store() {
        let mut host = TestHost::new();
        let lan = host.network("macvlan", "lan", &[("parent", "eth0"), ("dns", "true")]);
        let endpoint = host.attach(&lan, "a");
        let before = host.engine.name_listeners();
        assert_eq!(before.len(), 1);
        host.lose_store();
        reconcile_all(&host.engine.cx, &host.engine.managers);
        assert_eq!(host.engine.name_listeners(), before);
        host.kernel.destroy_namespace(&endpoint.attachment.namespace);
        reconcile_all(&host.engine.cx, &host.engine.managers);
        assert_eq!((host.engine.name_listeners().len(), host.namespaces()), (0, 0));
    }

    /// Docker moves a link and brings it back: it is known by its alias.
    #[test]
    fn links_that_docker_has_are_told_of() {
        let mut host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let endpoint = host.attach_docker(&network);
        host.engine.join_endpoint(Docker, &endpoint, Path::new("/run/netns/other")).unwrap();
        assert!(check_host(&host.engine.cx, &host.engine.managers).unwrap().is_empty());
        host.lose_store();
        let told = check_host(&host.engine.cx, &host.engine.managers).unwrap();
        assert!(matches!(&*told, [one] if one.code == FindingCode::OrphanedInterface), "{told:?}");
        assert_eq!(host.engine.gc(false).unwrap().len(), 1);
        assert_eq!(host.made_links(), [""; 0]);
    }
}
