//! Finds the interfaces that Trunkline does not manage, and on which no policy can therefore be enforced.

use std::collections::{BTreeMap, BTreeSet};

use model::{Endpoint, ErrorCode, Runtime};
use plan::{LinkInfo, LinkTag, ObservedKind};
use policy::{Identity, Policy};

use crate::Error;
use crate::context::Context;
use crate::interfaces::sandbox;
use crate::interfaces::sandbox::SandboxLinks;
use crate::managers::policy::identity;

/// The name that Kubernetes gives to a pod's interface on the cluster's own network.
const PRIMARY_INTERFACE: &str = "eth0";

/// Fails if one of `policies` isolates a container of this host on all networks, but leaves it a way in or out.
pub(super) fn require<'a>(cx: &Context, policies: impl IntoIterator<Item = &'a Policy>) -> Result<(), Error> {
    let policies = Vec::from_iter(policies);
    let mut bypassed = BTreeSet::new();
    let mut open: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (endpoint, identity) in local_identities(cx) {
        let selecting = Vec::from_iter(policies.iter().filter(|policy| isolates_everywhere(policy, &identity)));
        if selecting.is_empty() {
            continue;
        }
        let Some(links) = sandbox::observe_sandbox(cx, &endpoint)? else { continue };

        for link in unmanaged_links(cx, &endpoint, &links).into_iter().filter(|link| is_bypass(cx, &endpoint, link)) {
            open.entry(endpoint.display_name()).or_default().insert(printable_name(link));
            bypassed.extend(selecting.iter().map(|policy| policy.name.as_str()));
        }
    }
    if open.is_empty() {
        return Ok(());
    }

    let mut containers = Vec::new();
    for (container, interfaces) in open {
        containers.push(format!("{container} ({})", Vec::from_iter(interfaces).join(", ")));
    }
    let message = format!(
        "despite policy {}, containers stay open through a bridge or another network that Trunkline does not manage: \
         {}; hint: disconnect them from that network, or limit the policy with spec.networks",
        Vec::from_iter(bypassed).join(" and "),
        containers.join(", ")
    );
    Err(Error::Conflict(ErrorCode::PolicyUnenforceable, message))
}

/// Returns whether `policy` isolates a container on all networks. Other policies promise nothing about its interfaces
/// on the networks that they do not list.
pub(super) fn isolates_everywhere(policy: &Policy, identity: &Identity) -> bool {
    policy.networks.is_none() && policy.may_select(identity)
}

fn local_identities(cx: &Context) -> Vec<(Endpoint, Identity)> {
    let registry = cx.registry.lock();
    let mut found = Vec::new();
    for endpoint in registry.endpoints.values().filter(|endpoint| identity::is_selectable(endpoint)) {
        if let Some(network) = registry.networks.get(&endpoint.network) {
            found.push((endpoint.clone(), identity::identity(network, endpoint)));
        }
    }
    found
}

/// Returns whether an unmanaged `link` connects the container to another network, which its user could leave.
fn is_bypass(cx: &Context, endpoint: &Endpoint, link: &LinkInfo) -> bool {
    // A port of the container's own bridge leads to a nested container, unless its peer is on the host.
    if link.kind == ObservedKind::Veth && link.master.is_some() && host_peer(cx, link).is_none() {
        return false;
    }

    // A tunnel or a bridge that the container has created itself sends through its other interfaces.
    let leaves_sandbox = link.lower_elsewhere || link.is_nic();
    // Every pod has a primary interface, to which the policies of its cluster apply.
    let is_primary = is_pod(endpoint) && link.name == PRIMARY_INTERFACE;
    leaves_sandbox && !is_primary
}

/// Returns whether the endpoint belongs to a Kubernetes pod. A Nomad job has a namespace too, but also a group.
fn is_pod(endpoint: &Endpoint) -> bool {
    let is_cni = endpoint.owner.as_ref().is_some_and(|owner| owner.runtime == Runtime::Cni);
    let container = &endpoint.container;
    is_cni && container.namespace.is_some() && container.group.is_none() && !container.rootless
}

/// Returns the interfaces in an endpoint's sandbox that are up, and that belong to none of Trunkline's networks.
pub(super) fn unmanaged_links<'a>(cx: &Context, endpoint: &Endpoint, links: &'a SandboxLinks) -> Vec<&'a LinkInfo> {
    let registry = cx.registry.lock();
    let siblings = registry.endpoints.inside(&endpoint.attachment.namespace);
    let has_egress = siblings
        .iter()
        .filter_map(|sibling| registry.networks.get(&sibling.network))
        .any(|network| network.settings.driver.is_overlay() && !network.settings.internal);
    let managed: Vec<LinkTag> = siblings
        .into_iter()
        .flat_map(|sibling| [LinkTag::of(sibling.id.as_str()), plan::overlay::egress_tag(sibling)])
        .collect();
    drop(registry);

    let mut candidates: Vec<&LinkInfo> = links.others.iter().collect();
    if let Some(egress) = &links.docker_egress {
        candidates.push(&egress.inner);
    }

    let mut unmanaged = Vec::new();
    for link in candidates {
        // An ifb device only queues the packets of other interfaces.
        if link.is_ifb() || managed.iter().any(|tag| link.has_tag(*tag)) {
            continue;
        }
        // Docker's egress interface belongs to an overlay, and is as open as that overlay's policies leave it.
        if has_egress && is_docker_egress(cx, link) {
            continue;
        }
        if link.up {
            unmanaged.push(link);
        }
    }
    unmanaged
}

/// Returns whether the peer of a sandbox's interface is a port of Docker's bridge.
fn is_docker_egress(cx: &Context, link: &LinkInfo) -> bool {
    let Some(port) = host_peer(cx, link) else { return false };
    port.master.is_some() && sandbox::docker_bridge(cx).is_ok_and(|bridge| bridge == port.master)
}

/// Returns the other end of a sandbox's veth pair, if that is on the host.
fn host_peer(cx: &Context, link: &LinkInfo) -> Option<LinkInfo> {
    let port = cx.kernel.host_link_by_index(link.lower?).ok()??;
    (port.lower == Some(link.index)).then_some(port)
}

/// Returns an interface's name without the control characters that a container could have put in it.
pub(super) fn printable_name(link: &LinkInfo) -> String {
    link.name.replace(char::is_control, "?")
}
