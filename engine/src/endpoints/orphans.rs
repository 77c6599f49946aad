//! Tracks container interfaces that have no record, typically because the store was lost while containers kept running.
//! These interfaces stay connected, and their addresses are excluded from allocation.

use std::collections::BTreeSet;
use std::path::Path;

use kernel::{Netns, SandboxPath};
use model::dns::DnsListener;
use model::view::Finding;
use model::{FindingCode, Subject, Vni};
use plan::{LinkInfo, LinkTag, Neighbor, ObservedKind, ObservedLink, Op};

use crate::context::Context;
use crate::endpoints::bridge_ports::Ports;
use crate::interfaces::namespaces;
use crate::managers::egress::published_ports;
use crate::registry::orphaned_links::{OrphanedLink, OrphanedLinks};
use crate::{Error, findings};

/// Alias prefix of an endpoint's primary interface.
const PRIMARY_ALIAS_PREFIX: &str = "trunkline endpoint ";
/// Alias prefix of an endpoint's egress interface.
const EGRESS_ALIAS_PREFIX: &str = "trunkline egress of endpoint ";
/// Number of characters of the endpoint's ID in the name of a parked interface.
const SHORT_ID_LEN: usize = 12;

/// Scans all namespaces for endpoint interfaces without a record. Runs at every startup, because the store may have
/// been restored from a backup.
pub(crate) fn find_unknown_links(cx: &Context) -> Result<(), Error> {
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

    let namespaces = namespaces::unrecorded_namespaces(cx)?;
    let vnis = namespaces.iter().flat_map(|path| vnis_in(cx, path)).collect();
    let published = published_ports::load(cx);
    cx.registry.lock().orphans = OrphanedLinks::new(links, vnis, published);

    let name_servers = namespaces.iter().flat_map(|path| name_servers_in(cx, path)).collect();
    let mut registry = cx.registry.lock();
    registry.orphans.set_name_servers(name_servers);
    registry.refresh_exclusions();
    Ok(())
}

fn known_tags(cx: &Context) -> BTreeSet<u32> {
    let registry = cx.registry.lock();
    registry
        .endpoints
        .values()
        .flat_map(|endpoint| [LinkTag::of(endpoint.id.as_str()).0, plan::overlay::egress_tag(endpoint).0])
        .collect()
}

fn unknown_links_in_sandboxes(cx: &Context) -> Result<Vec<OrphanedLink>, Error> {
    let known = known_tags(cx);
    let mut found = Vec::new();
    let mut unverified = Vec::new();
    for sandbox in cx.kernel.sandboxes().map_err(Error::kernel("list", "orphaned interfaces"))? {
        // The namespace may have been deleted since it was listed.
        let mut links = cx.kernel.observe(&Netns::Sandbox(sandbox.clone()), None).unwrap_or_default();
        // All of Trunkline's interfaces lead out of their sandbox.
        links.retain(|link| link.info.lower_elsewhere && link.info.group != 0 && !known.contains(&link.info.group));

        // Without a user namespace, a container that can change its interfaces can also change the host's.
        if sandbox.id.user.is_none() {
            found.extend(links.into_iter().filter_map(|link| unknown_link(&sandbox, link)));
        } else {
            unverified.extend(links.into_iter().map(|link| (sandbox.clone(), link)));
        }
    }

    if !unverified.is_empty() {
        let ports = Ports::read(cx)?;
        found.extend(unverified.into_iter().filter_map(|(sandbox, link)| unknown_link(&sandbox, ports.verify(link)?)));
    }
    Ok(found)
}

fn vnis_in(cx: &Context, path: &Path) -> Vec<Vni> {
    namespaces::links_of_overlay(cx, path)
        .iter()
        .filter_map(|link| match &link.info.kind {
            ObservedKind::Vxlan(vxlan) => Some(vxlan.vni),
            _ => None,
        })
        .collect()
}

/// Finds the DNS listeners in the namespace at `path` that serve containers without a record. A listener is on a
/// dedicated interface for a LAN network, and on the bridge for an overlay.
fn name_servers_in(cx: &Context, path: &Path) -> Vec<(DnsListener, SandboxPath)> {
    let Ok(id) = cx.kernel.namespace(path) else { return Vec::new() };
    let links = namespaces::links_of_overlay(cx, path);
    let registry = cx.registry.lock();
    let unknown = &registry.orphans;

    let mut found = Vec::new();
    for link in links {
        let Some((title, network)) = link.info.alias.as_deref().and_then(|alias| alias.split_once("network ")) else {
            continue;
        };
        if !unknown.are_on(network) {
            continue;
        }
        let internal = match title {
            "trunkline DNS server of " => false,
            "trunkline DNS server of internal " => true,
            "trunkline br0 of " => !unknown.use_egress_on(network),
            _ => continue,
        };

        for address in &link.addresses {
            let listener = DnsListener {
                network: Some(network.to_owned()),
                internal,
                namespace: Some(id.clone()),
                sandbox: None,
                address: (address.addr(), plan::dns::PORT).into(),
            };
            found.push((listener, SandboxPath { path: path.to_owned(), id: id.clone() }));
        }
    }
    found
}

/// Stops tracking unknown interfaces that have been deleted or now have a record.
pub(crate) fn refresh_unknown_links(cx: &Context) {
    let listed = cx.registry.lock().orphans.links().to_vec();
    if listed.is_empty() {
        return;
    }

    let known = known_tags(cx);
    let gone: Vec<OrphanedLink> =
        listed.into_iter().filter(|link| known.contains(&link.tag.0) || is_deleted(cx, link)).collect();
    if gone.is_empty() {
        return;
    }

    let mut registry = cx.registry.lock();
    registry.orphans.remove(&gone);
    registry.refresh_exclusions();
}

/// Frees the addresses and deletes the interfaces that Docker has taken back from containers without a record.
pub(crate) fn release_returned_links(cx: &Context) {
    if let Err(error) = collect_orphaned_links(cx, false) {
        tracing::warn!(%error, "failed to remove an orphaned interface; will retry");
    }
    refresh_unknown_links(cx);
}

fn is_deleted(cx: &Context, link: &OrphanedLink) -> bool {
    match cx.kernel.observe(&Netns::Sandbox(link.sandbox.clone()), Some(&[link.tag])) {
        Ok(observed) => observed.is_empty(),
        Err(error) => error.is_namespace_gone(),
    }
}

/// Lists the interfaces that Docker moved back to the host and that have no handoff record.
fn orphaned_links(cx: &Context) -> Result<Vec<LinkInfo>, Error> {
    let links = cx.kernel.host_links().map_err(Error::kernel("list", "host interfaces"))?;
    let registry = cx.registry.lock();
    let known: BTreeSet<u32> = registry.runtimes.handoffs.keys().map(|id| LinkTag::of(id.as_str()).0).collect();
    Ok(links.into_iter().filter(|link| is_parked(link) && !known.contains(&link.group)).collect())
}

pub(crate) fn check_orphaned_links(cx: &Context) -> Result<Vec<Finding>, Error> {
    let links = orphaned_links(cx)?;
    Ok(links.iter().map(orphaned_interface).map(findings::with_gc_hint).collect())
}

pub(crate) fn collect_orphaned_links(cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
    let mut done = Vec::new();
    for link in orphaned_links(cx)? {
        if !dry_run {
            let removed = cx.kernel.apply(&Netns::Host, LinkTag(link.group), &[Op::DelLink]);
            removed.map_err(Error::kernel("remove interface", &link.name))?;
        }
        done.push(orphaned_interface(&link));
    }
    Ok(done)
}

/// Reports each container interface that has no record.
pub(crate) fn check_unknown_links(cx: &Context) -> Vec<Finding> {
    refresh_unknown_links(cx);

    let registry = cx.registry.lock();
    registry.orphans.links().iter().filter(|link| link.egress.is_empty()).map(unknown_interface).collect()
}

fn unknown_interface(link: &OrphanedLink) -> Finding {
    let path = link.sandbox.path.to_string_lossy();
    let process = path.strip_prefix("/proc/").and_then(|rest| rest.split_once('/')).map(|(process, _)| process);
    let run = process.map(|process| format!(" (with `trunkline run`, use `kill {process}` and start it again)"));
    let problem = format!(
        "interface is not in the store, which may have been lost or restored from a backup; hint: restart the \
         container{}; if that fails under Docker, recreate its Docker network",
        run.unwrap_or_default()
    );
    Finding::new(FindingCode::UnknownContainerInterface, Subject::Link, &link.description, problem)
}

fn orphaned_interface(link: &LinkInfo) -> Finding {
    Finding::new(FindingCode::UnusedResource, Subject::Link, &link.name, "orphaned interface")
}

/// Returns whether `link` is an endpoint interface parked in the host namespace: it is down, and its name, tag and
/// alias all refer to the same endpoint.
pub(crate) fn is_parked(link: &LinkInfo) -> bool {
    let Some(id) = link.name.strip_prefix("tl").filter(|id| id.len() == SHORT_ID_LEN) else { return false };
    let suffix = link.alias.as_deref().and_then(|alias| alias.strip_prefix(PRIMARY_ALIAS_PREFIX));
    suffix.is_some_and(|suffix| suffix.starts_with(id)) && link.has_tag(LinkTag::of(id)) && !link.up
}

/// Converts `link` to an [`OrphanedLink`]. Returns `None` if its alias does not mark it as an endpoint interface.
fn unknown_link(sandbox: &SandboxPath, link: ObservedLink) -> Option<OrphanedLink> {
    let alias = link.info.alias.as_deref()?;
    let endpoint = alias.strip_prefix(PRIMARY_ALIAS_PREFIX).or_else(|| alias.strip_prefix(EGRESS_ALIAS_PREFIX))?;
    let egress = if alias.starts_with(EGRESS_ALIAS_PREFIX)
        && let Some(mac) = link.info.mac
    {
        link.addresses.iter().map(|address| Neighbor { address: address.addr(), mac }).collect()
    } else {
        Vec::new()
    };

    Some(OrphanedLink {
        description: format!("{} in {} ({alias})", link.info.name, sandbox.path.display()),
        endpoint: endpoint.to_owned(),
        sandbox: sandbox.clone(),
        tag: LinkTag(link.info.group),
        addresses: link.addresses,
        mac: link.info.mac,
        egress,
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use kernel::Kernel;
    use model::request::{ConnectRequest, EndpointSpec, Target};
    use model::{EndpointId, FindingCode};

    use crate::diagnosis::check::audit_host;
    use crate::error::Error;
    use crate::interfaces::namespaces;
    use crate::reconcile::repair::reconcile_all;
    use crate::testing::test_host::TestHost;

    fn publish(host: &TestHost, network: &str, sandbox: &str) -> Result<EndpointId, Error> {
        let path = host.kernel.add_namespace(&Path::new("/run/netns").join(sandbox)).path;
        let endpoint = EndpointSpec { publish: vec!["8080:80".parse().unwrap()], ..EndpointSpec::default() };
        let request = ConnectRequest { target: Target::Path(path), endpoint, define: None };
        host.engine.connect(network, &request).map(|view| view.id)
    }

    fn published(host: &TestHost) -> Vec<String> {
        let rules = host.kernel.host_rules("trunkline-egress").unwrap_or_default();
        rules.lines().filter(|rule| rule.contains(" dnat ip")).map(str::to_owned).collect()
    }

    /// A running container keeps its overlay, egress and published ports until it exits.
    #[test]
    fn overlay_survives_store_loss() {
        let mut host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let id = publish(&host, "n", "a").unwrap();
        let endpoint = host.engine.cx.registry.lock().endpoints.get(&id).unwrap().clone();
        let links = host.created_links();
        let bridge = host.engine.managers.egress.prefixes();
        let ports = published(&host);
        let egress = || host.kernel.observe(&kernel::Netns::Host, Some(&[plan::overlay::GATEWAY_TAG])).unwrap();
        let before = egress();
        host.lose_store();
        reconcile_all(&host.engine.cx, &host.engine.managers);
        assert_eq!(
            (host.namespaces(), host.created_links(), host.engine.managers.egress.prefixes()),
            (1, links, bridge)
        );
        let findings = audit_host(&host.engine.cx, &host.engine.managers).unwrap();
        assert!(matches!(&*findings, [one] if one.code == FindingCode::UnknownContainerInterface), "{findings:?}");
        assert!(host.engine.gc(false).unwrap().is_empty());

        let next = host.network("overlay", "n", &[]);
        assert_ne!(next.vni, network.vni);
        assert_eq!(publish(&host, "n", "x").unwrap_err().code(), model::ErrorCode::PortInUse);
        let second = host.attach(&next, "b");
        assert_ne!(second.egress, endpoint.egress);
        assert_ne!(second.ep_iface.addr, endpoint.ep_iface.addr);
        assert_eq!(published(&host), ports);
        host.detach(&second);
        assert_eq!((host.namespaces(), host.created_links().len()), (1, 2));
        let now = host.kernel.observe(&kernel::Netns::Host, Some(&[plan::overlay::GATEWAY_TAG])).unwrap();
        assert_eq!(now, before);

        let netns = namespaces::netns_of(&endpoint.attachment);
        host.kernel.destroy_namespace(&netns.namespace().unwrap().id);
        reconcile_all(&host.engine.cx, &host.engine.managers);
        assert_eq!((host.namespaces(), host.created_links().len()), (0, 0));
        assert!(audit_host(&host.engine.cx, &host.engine.managers).unwrap().is_empty());
        publish(&host, "n", "y").unwrap();
    }

    #[test]
    fn orphan_with_a_user_namespace_keeps_only_its_own_addresses() {
        let mut host = TestHost::new();
        host.network("overlay", "n", &[]);
        let sandbox = host.kernel.add_user_namespace(Path::new("/run/netns/a"), 1000);
        let target = Target::Path(sandbox.path.clone());
        let request = ConnectRequest { target, endpoint: EndpointSpec::default(), define: None };
        let id = host.engine.connect("n", &request).unwrap().id;
        let endpoint = host.engine.cx.registry.lock().endpoints.get(&id).unwrap().clone();

        let forged = [plan::Op::SetAlias("trunkline endpoint 0123456789ab network other".into())];
        host.kernel.apply(&kernel::Netns::Sandbox(sandbox), plan::LinkTag::of(id.as_str()), &forged).unwrap();
        host.lose_store();

        let orphans = host.engine.cx.registry.lock().orphans.clone();
        assert!(!orphans.are_on("other"));
        assert_eq!(orphans.gateway_routes(), Vec::from_iter(plan::overlay::gateway_routes(&endpoint)));
    }

    /// The backup contains the network but not the endpoint that was attached later.
    #[test]
    fn address_in_use_is_not_reallocated_after_store_restore() {
        let mut host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let copy = host.copy_of_store();
        let endpoint = host.attach(&network, "a");
        host.replace_store(copy);
        let findings = audit_host(&host.engine.cx, &host.engine.managers).unwrap();
        assert!(matches!(&*findings, [one] if one.code == FindingCode::UnknownContainerInterface), "{findings:?}");
        assert_ne!(host.attach(&network, "b").ep_iface.addr, endpoint.ep_iface.addr);
    }

    #[test]
    fn dns_listeners_survive_store_loss() {
        let mut host = TestHost::new();
        let lan = host.network("macvlan", "lan", &[("parent", "eth0"), ("dns", "true")]);
        let endpoint = host.attach(&lan, "a");
        let before = host.engine.dns_listeners();
        assert_eq!(before.len(), 2);
        host.lose_store();
        reconcile_all(&host.engine.cx, &host.engine.managers);
        assert_eq!(host.engine.dns_listeners(), before);
        host.kernel.destroy_namespace(&endpoint.attachment.namespace);
        reconcile_all(&host.engine.cx, &host.engine.managers);
        assert_eq!((host.engine.dns_listeners().len(), host.namespaces()), (0, 0));
    }

    /// An interface that Docker leaves in the host namespace is recognized by its alias.
    #[test]
    fn orphaned_docker_interface_is_reported_and_collected() {
        let mut host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let endpoint = host.attach_docker(&network);
        host.engine.runtimes().join_endpoint(&endpoint, Path::new("/run/netns/other")).unwrap();
        assert!(audit_host(&host.engine.cx, &host.engine.managers).unwrap().is_empty());
        host.lose_store();
        let findings = audit_host(&host.engine.cx, &host.engine.managers).unwrap();
        assert!(matches!(&*findings, [one] if one.code == FindingCode::UnusedResource), "{findings:?}");
        assert_eq!(host.engine.gc(false).unwrap().len(), 1);
        assert_eq!(host.created_links(), [""; 0]);
    }
}
