//! Finds an endpoint's interfaces in its sandbox, under any runtime.

use std::fs;
use std::path::PathBuf;

use ipnet::IpNet;
use kernel::{Netns, SandboxPath};
use model::{Endpoint, EndpointId, Handoff, NamespaceId};
use plan::overlay::DOCKER_BRIDGE;
use plan::{LinkInfo, LinkTag, ObservedKind, ObservedLink};
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::interfaces::namespaces;
use crate::{Error, schema};

/// The interfaces in an endpoint's sandbox.
#[derive(Debug, Clone)]
pub(crate) struct SandboxLinks {
    pub(crate) netns: Netns,
    /// The endpoint's interface.
    pub(crate) link: LinkInfo,
    /// The routes through `link`.
    pub(crate) routes: Vec<plan::Route>,
    /// The interface for traffic that leaves an overlay through the egress bridge.
    pub(crate) egress: Option<EgressLink>,
    /// The interface on [`DOCKER_BRIDGE`]. All overlays of a container share it, and Docker removes or replaces it when
    /// the container joins or leaves a network that has a gateway.
    pub(crate) docker_egress: Option<EgressLink>,
    /// All other interfaces, except the loopback interface.
    pub(crate) others: Vec<LinkInfo>,
}

/// A veth pair between a sandbox and the egress bridge or [`DOCKER_BRIDGE`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct EgressLink {
    /// The end in the sandbox.
    pub(crate) inner: LinkInfo,
    /// The end on the host.
    pub(crate) port: LinkInfo,
    /// The addresses of `inner`.
    pub(crate) addresses: Vec<IpNet>,
}

/// Reads the interfaces in an endpoint's sandbox. Returns `None` if the endpoint has no interface in a sandbox.
pub(crate) fn observe_sandbox(cx: &Context, endpoint: &Endpoint) -> Result<Option<SandboxLinks>, Error> {
    let netns = namespaces::netns_of(&endpoint.attachment);
    if netns == Netns::Host {
        return Ok(None);
    }

    match observe_links(cx, endpoint, netns) {
        Err(error) if error.is_namespace_gone() => Ok(None),
        result => result.map_err(Error::kernel("inspect container", endpoint.display_name())),
    }
}

fn observe_links(cx: &Context, endpoint: &Endpoint, netns: Netns) -> Result<Option<SandboxLinks>, kernel::Error> {
    let mut all = observe_all(cx, &netns)?;
    all.retain(|link| link.info.kind != ObservedKind::Loopback);
    let Some(link) = take_tagged(&mut all, LinkTag::of(endpoint.id.as_str())) else { return Ok(None) };

    let mut egress = None;
    if !endpoint.egress.is_empty()
        && let Some(inner) = take_tagged(&mut all, plan::overlay::egress_tag(endpoint))
    {
        egress = egress_link(cx, &inner)?;
    }

    let docker_egress = if link.info.kind == ObservedKind::Veth && is_on_docker_overlay(cx, endpoint) {
        // Docker renames and addresses its interface before it brings it up.
        find_docker_egress(cx, &endpoint.id, &endpoint.attachment.namespace, &all)?.filter(|egress| egress.inner.up)
    } else {
        None
    };

    if let Some(egress) = &docker_egress {
        all.retain(|link| link.info.index != egress.inner.index);
    }
    let others = all.into_iter().map(|link| link.info).collect();
    Ok(Some(SandboxLinks { netns, link: link.info, routes: link.routes, egress, docker_egress, others }))
}

fn is_on_docker_overlay(cx: &Context, endpoint: &Endpoint) -> bool {
    let registry = cx.registry.lock();
    registry.runtimes.handoffs.contains_key(&endpoint.id)
        && registry.networks.get(&endpoint.network).is_some_and(|network| network.settings.driver.is_overlay())
}

/// Reads the links in an endpoint's namespace that have its tag, of which there is normally one.
pub(crate) fn observe_endpoint(cx: &Context, endpoint: &Endpoint) -> Result<Vec<ObservedLink>, kernel::Error> {
    let netns = namespaces::netns_of(&endpoint.attachment);
    let tag = LinkTag::of(endpoint.id.as_str());
    if !cx.readings.is_sharing(&endpoint.attachment.namespace) {
        return cx.kernel.observe(&netns, Some(&[tag]));
    }

    let mut links = observe_all(cx, &netns)?;
    links.retain(|link| link.info.has_tag(tag));
    Ok(links)
}

/// Reads all links in a sandbox, unless the reconciliation in progress has [already](crate::context::readings).
pub(crate) fn observe_all(cx: &Context, netns: &Netns) -> Result<Vec<ObservedLink>, kernel::Error> {
    cx.readings.links(&*cx.kernel, netns)
}

/// Removes the link with `tag` from `links`. A container can copy the tag, but only to links of its own.
fn take_tagged(links: &mut Vec<ObservedLink>, tag: LinkTag) -> Option<ObservedLink> {
    let tagged = links.iter().enumerate().filter(|(_, link)| link.info.has_tag(tag));
    let (position, _) = tagged.min_by_key(|(_, link)| (!link.info.lower_elsewhere, link.info.index))?;
    Some(links.remove(position))
}

/// Returns the one of a sandbox's `links` that leads to [`DOCKER_BRIDGE`].
///
/// A container with a user namespace could hide or readdress that link to escape its policy. The state in which Docker
/// left it is therefore saved, and used for as long as its port exists.
pub(crate) fn find_docker_egress(
    cx: &Context,
    endpoint: &EndpointId,
    sandbox: &NamespaceId,
    links: &[ObservedLink],
) -> Result<Option<EgressLink>, kernel::Error> {
    if sandbox.user.is_none() {
        return read_docker_egress(cx, links);
    }

    let path = saved_egress_path(cx, endpoint);
    if let Ok(saved) = serde_json::from_slice::<EgressLink>(&fs::read(&path).unwrap_or_default())
        && let Some(port) = cx.kernel.host_link_by_index(saved.port.index)?
        && port.name == saved.port.name
    {
        return Ok(Some(EgressLink { port, ..saved }));
    }

    let found = read_docker_egress(cx, links)?;
    if let Some(egress) = found.as_ref().filter(|egress| egress.inner.up)
        && let Err(error) = fs::write(&path, schema::json(egress))
    {
        tracing::warn!(path = %path.display(), %error, "failed to save a container's egress interface");
    }
    Ok(found)
}

/// Deletes what [`find_docker_egress`] has saved. Few endpoints have such a file, and a reboot clears them all.
pub(crate) fn forget_docker_egress(cx: &Context, endpoint: &EndpointId) {
    let _ = fs::remove_file(saved_egress_path(cx, endpoint));
}

fn saved_egress_path(cx: &Context, endpoint: &EndpointId) -> PathBuf {
    cx.intents.path().join(format!("egress-{}.json", endpoint.short()))
}

fn read_docker_egress(cx: &Context, links: &[ObservedLink]) -> Result<Option<EgressLink>, kernel::Error> {
    let Some(bridge) = docker_bridge(cx)? else { return Ok(None) };
    for link in links.iter().filter(|link| link.info.kind == ObservedKind::Veth && link.info.lower_elsewhere) {
        let Some(egress) = egress_link(cx, link)? else { continue };
        if egress.port.master == Some(bridge) {
            return Ok(Some(egress));
        }
    }
    Ok(None)
}

/// Returns the index of [`DOCKER_BRIDGE`], which Docker creates for the first container that needs it.
pub(crate) fn docker_bridge(cx: &Context) -> Result<Option<u32>, kernel::Error> {
    let Ok(name) = DOCKER_BRIDGE.parse() else { return Ok(None) };
    let bridge = cx.kernel.host_link(&name)?;
    Ok(bridge.map(|bridge| bridge.index))
}

/// Pairs `inner` with its peer, if that is on the host.
fn egress_link(cx: &Context, inner: &ObservedLink) -> Result<Option<EgressLink>, kernel::Error> {
    let Some(peer) = inner.info.lower else { return Ok(None) };
    let Some(port) = cx.kernel.host_link_by_index(peer)? else { return Ok(None) };
    if port.lower != Some(inner.info.index) {
        return Ok(None);
    }
    Ok(Some(EgressLink { inner: inner.info.clone(), port, addresses: inner.addresses.clone() }))
}

/// Returns the sandboxes into which the runtime may have moved a handoff's link.
pub(crate) fn candidate_sandboxes(cx: &Context, handoff: &Handoff) -> Vec<SandboxPath> {
    let mut candidates = Vec::new();
    if let Some(attachment) = &handoff.attachment {
        candidates.push(SandboxPath { path: attachment.path.clone(), id: attachment.namespace.clone() });
    }
    if let Some(path) = &handoff.sandbox
        && let Ok(id) = cx.kernel.namespace(path)
        && id != cx.this_host.namespace
    {
        candidates.push(SandboxPath { path: path.clone(), id });
    }

    candidates.dedup();
    candidates
}
