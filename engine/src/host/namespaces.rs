//! The network namespaces that the daemon creates for overlays and DNS servers.

use crate::Error;
use crate::context::Context;
use kernel::{Netns, SandboxPath};
use model::Network;
use plan::ObservedLink;
use std::path::{Path, PathBuf};

/// Where overlays' namespaces are mounted.
fn namespace_dir(cx: &Context) -> PathBuf {
    cx.intents.path().join("netns")
}

/// The file of a network's own namespace on this host.
pub(crate) fn namespace_path(cx: &Context, network: &Network) -> PathBuf {
    namespace_dir(cx).join(plan::overlay::namespace_name(network))
}

/// Namespaces of overlays that this host has no endpoint of: a crash may have left them.
pub(crate) fn stray_namespaces(cx: &Context) -> Result<Vec<PathBuf>, Error> {
    let mut found = unrecorded_namespaces(cx)?;
    // Containers that no record knows use those that have ports, or their name server.
    let names: Vec<PathBuf> = {
        let registry = cx.registry.lock();
        registry.unknown_links.name_servers().iter().map(|(_, at)| at.path.clone()).collect()
    };
    found.retain(|path| !names.contains(path) && !has_ports(cx, path));
    Ok(found)
}

/// Namespaces of overlays that no record has an endpoint in.
pub(crate) fn unrecorded_namespaces(cx: &Context) -> Result<Vec<PathBuf>, Error> {
    let dir = namespace_dir(cx);
    let found = cx.kernel.namespaces(&dir).map_err(Error::kernel("list the namespaces in", dir.display()))?;
    let needed: Vec<PathBuf> = {
        let registry = cx.registry.lock();
        if registry.sync.first_pending() {
            // Whose they are, only the store can tell.
            return Ok(Vec::new());
        }
        let used = registry.networks.values().filter(|n| !registry.endpoints.on(&n.id).is_empty());
        used.map(|n| namespace_path(cx, n)).collect()
    };
    Ok(found.into_iter().filter(|path| !needed.contains(path)).collect())
}

/// Whether endpoints are in an overlay's namespace: with a port's other end, the port goes, too.
pub(crate) fn has_ports(cx: &Context, path: &Path) -> bool {
    let is_port = |link: &ObservedLink| link.info.alias.as_deref().is_some_and(|a| a.starts_with("trunkline port "));
    links_of_overlay(cx, path).iter().any(is_port)
}

pub(crate) fn links_of_overlay(cx: &Context, path: &Path) -> Vec<ObservedLink> {
    let Ok(id) = cx.kernel.namespace(path) else { return Vec::new() };
    cx.kernel.observe(&Netns::Overlay(SandboxPath { path: path.into(), id }), None).unwrap_or_default()
}
