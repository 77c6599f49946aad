//! The network namespaces of attachments, and those that the daemon creates for overlays, guards and DNS servers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use kernel::{Netns, SandboxPath};
use model::{Attachment, Network};
use plan::ObservedLink;

use crate::Error;
use crate::context::Context;
use crate::interfaces::guards;

/// Returns the directory in which the daemon mounts its namespaces.
fn namespace_dir(cx: &Context) -> PathBuf {
    cx.intents.path().join("netns")
}

/// Returns the mount path of a network's namespace on this host.
pub(crate) fn namespace_path(cx: &Context, network: &Network) -> PathBuf {
    namespace_dir(cx).join(plan::overlay::namespace_name(network))
}

/// Returns the mount path of the namespace that holds the WireGuard interface.
pub(crate) fn transit_path(cx: &Context) -> PathBuf {
    namespace_dir(cx).join(plan::wireguard::NAMESPACE)
}

/// Returns the mount path of the namespace that holds the exposed addresses.
pub(crate) fn exposed_path(cx: &Context) -> PathBuf {
    namespace_dir(cx).join(plan::exposed::NAMESPACE)
}

/// Lists the daemon's namespaces.
pub(crate) fn all_namespaces(cx: &Context) -> Result<Vec<PathBuf>, Error> {
    let dir = namespace_dir(cx);
    cx.kernel.namespaces(&dir).map_err(Error::kernel("list the namespaces in", dir.display()))
}

/// Lists the daemon's namespaces that no container uses, such as those left by a crash.
pub(crate) fn orphaned_namespaces(cx: &Context) -> Result<Vec<PathBuf>, Error> {
    let unrecorded = unrecorded_namespaces(cx)?;

    // Keep namespaces whose bridge or DNS server still serves containers that have no record.
    let dns_namespaces: Vec<PathBuf> =
        cx.registry.lock().orphans.name_servers().iter().map(|(_, at)| at.path.clone()).collect();
    let mut orphaned = Vec::new();
    for path in unrecorded {
        if !dns_namespaces.contains(&path) && !has_ports(cx, &path) {
            orphaned.push(path);
        }
    }
    Ok(orphaned)
}

/// Lists the daemon's namespaces whose network has no recorded endpoint on this host.
pub(crate) fn unrecorded_namespaces(cx: &Context) -> Result<Vec<PathBuf>, Error> {
    let found = all_namespaces(cx)?;

    let registry = cx.registry.lock();
    if registry.sync.first_pending() {
        // Ownership is unknown until the shared store has been read.
        return Ok(Vec::new());
    }

    // These two belong to no network, and their managers remove them.
    let mut needed = BTreeSet::from([transit_path(cx), exposed_path(cx)]);
    for network in registry.networks.values().filter(|network| registry.is_on(&network.id)) {
        needed.insert(namespace_path(cx, network));
    }
    for endpoint in registry.endpoints.values() {
        let network = registry.networks.get(&endpoint.network);
        if network.is_none_or(|network| endpoint.is_guarded(network)) {
            needed.insert(guards::guard_path(cx, &endpoint.id));
        }
    }
    drop(registry);

    Ok(found.into_iter().filter(|path| !needed.contains(path)).collect())
}

/// Returns whether an overlay namespace has endpoint ports. A port implies a live container interface, because the
/// kernel deletes both ends of a veth pair together.
pub(crate) fn has_ports(cx: &Context, path: &Path) -> bool {
    links_of_overlay(cx, path)
        .iter()
        .filter_map(|link| link.info.alias.as_deref())
        .any(|alias| alias.starts_with("trunkline port "))
}

pub(crate) fn links_of_overlay(cx: &Context, path: &Path) -> Vec<ObservedLink> {
    let Ok(id) = cx.kernel.namespace(path) else { return Vec::new() };
    cx.kernel.observe(&Netns::Overlay(SandboxPath { path: path.into(), id }), None).unwrap_or_default()
}

/// The attachment path of an endpoint that has not joined a sandbox. Its interface, if any, is in the host namespace.
pub(crate) const HOST: &str = "/proc/self/ns/net";

/// Returns the network namespace that contains the attachment's interface.
pub(crate) fn netns_of(attachment: &Attachment) -> Netns {
    if attachment.path == Path::new(HOST) {
        return Netns::Host;
    }
    Netns::Sandbox(SandboxPath { path: attachment.path.clone(), id: attachment.namespace.clone() })
}
