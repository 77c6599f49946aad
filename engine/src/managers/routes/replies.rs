//! Keeps the rules of [`plan::replies`] in each sandbox that has a LAN interface and another network, and
//! those of [`plan::host_gateway`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use kernel::Netns;
use model::{Endpoint, NamespaceId, Network};
use plan::nft::Table;
use plan::replies::{self, Uplink};
use plan::{LinkTag, ObservedKind, ObservedLink, Op, Route};

use super::RouteManager;
use crate::Error;
use crate::context::Context;
use crate::interfaces::{namespaces, sandbox};
use crate::nftables::Owner;
use crate::registry::host_gateway;

/// The contents of the host's table for [`replies::hairpins`].
#[derive(Default)]
pub(super) struct Hairpins {
    pairs: BTreeMap<NamespaceId, BTreeSet<[IpAddr; 2]>>,
    /// Whether this process has declared the table.
    is_declared: bool,
}

impl Hairpins {
    fn set(&mut self, cx: &Context, namespace: &NamespaceId, pairs: BTreeSet<[IpAddr; 2]>) {
        let has_changed = self.pairs.remove(namespace).unwrap_or_default() != pairs;
        if !pairs.is_empty() {
            self.pairs.insert(namespace.clone(), pairs);
        }
        if has_changed {
            self.declare(cx);
        }
    }

    /// Removes the table of an earlier process, if no container needs it.
    pub(super) fn remove_leftovers(&mut self, cx: &Context) {
        if !self.is_declared {
            self.declare(cx);
        }
    }

    fn declare(&mut self, cx: &Context) {
        self.is_declared = true;
        declare(cx, &Owner::Host, &Netns::Host, plan::nft::replies::host(self.pairs.values().flatten().copied()));
    }
}

/// Declares a table. Audits retry after a failure, and `check` reports it.
fn declare(cx: &Context, owner: &Owner, netns: &Netns, table: Table) {
    if let Err(error) = cx.nftables.set(owner, netns, table) {
        tracing::debug!(%error, "failed to update a table for the replies of containers");
    }
}

impl RouteManager {
    /// Brings the rules in the sandbox of `endpoint` up to date, if it is or was on a LAN.
    pub(super) fn route_replies(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let netns = namespaces::netns_of(&endpoint.attachment);
        if netns == Netns::Host || network.settings.driver.is_overlay() || endpoint.exposed.is_some() {
            return Ok(());
        }

        let namespace = &endpoint.attachment.namespace;
        let mut hairpins = self.replies.lock();
        let attached = endpoints_inside(cx, namespace);
        let result = converge(cx, &netns, &attached, endpoint, &mut hairpins);

        let is_gone = result.as_ref().is_err_and(kernel::Error::is_namespace_gone);
        if is_gone || attached.is_empty() {
            cx.nftables.forget(&Owner::Routing(namespace.clone()));
            hairpins.set(cx, namespace, BTreeSet::new());
        }
        if is_gone {
            return Ok(());
        }
        result.map_err(Error::kernel("route the replies of container", endpoint.display_name()))
    }

    /// Works like [`Self::route_replies`] where a failure must not stop the caller. The audit retries and reports it.
    pub(super) fn try_route_replies(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        if let Err(error) = self.route_replies(cx, network, endpoint) {
            // This is expected while a runtime is adding or removing an interface.
            tracing::debug!(endpoint = %endpoint.display_name(), %error, "failed to update routing rules; will retry");
        }
    }

    /// Follows a change to the interfaces or addresses in a sandbox, which may be those of the runtime's own networks.
    pub(super) fn follow_sandbox(&self, cx: &Context, namespace: &NamespaceId) {
        let attached = endpoints_inside(cx, namespace);
        if let Some((network, endpoint)) = attached.iter().find(|(network, _)| !network.settings.driver.is_overlay()) {
            self.try_route_replies(cx, network, endpoint);
        }
    }
}

fn endpoints_inside(cx: &Context, namespace: &NamespaceId) -> Vec<(Network, Endpoint)> {
    let registry = cx.registry.lock();
    let inside = registry.endpoints.inside(namespace);
    inside.into_iter().filter_map(|endpoint| registry.endpoint_with_network(&endpoint.id)).collect()
}

fn converge(
    cx: &Context,
    netns: &Netns,
    attached: &[(Network, Endpoint)],
    caller: &Endpoint,
    hairpins: &mut Hairpins,
) -> Result<(), kernel::Error> {
    let mut links = sandbox::observe_all(cx, netns)?;
    // The other links are the container's own, such as its tunnels.
    links.retain(|link| link.info.up && link.info.lower_elsewhere);
    links.truncate(replies::LIMIT);

    let mut uplinks = Vec::new();
    // The caller's interface may be gone.
    let mut tag = LinkTag::of(caller.id.as_str());
    for link in &links {
        let owner = attached.iter().find(|(_, endpoint)| link.info.has_tag(LinkTag::of(endpoint.id.as_str())));
        if let Some((network, endpoint)) = owner {
            tag = LinkTag::of(endpoint.id.as_str());
            let mut offered = plan::routes(network, endpoint);
            offered.retain(|route| route.settings.table.is_none());
            let host_gateways = host_gateway::addresses(&cx.registry.lock(), network, endpoint);
            uplinks.push(Uplink { link, is_lan: !network.settings.driver.is_overlay(), offered, host_gateways });
        } else {
            uplinks.push(Uplink {
                link,
                is_lan: false,
                offered: routes_through_host(cx, link)?,
                host_gateways: Vec::new(),
            });
        }
    }

    let rules = cx.kernel.routing_rules(netns)?;
    let ops = replies::delta(&uplinks, &rules);
    let namespace = &caller.attachment.namespace;
    // Without root, a container could otherwise choose the addresses in the host's table.
    if !caller.has_user_namespace() {
        hairpins.set(cx, namespace, replies::hairpins(&uplinks));
    }

    let for_replies: Vec<&Op> = ops.iter().filter(|op| !plan::host_gateway::is_changed_by(op)).collect();
    if !for_replies.is_empty() {
        let is_needed = for_replies.iter().any(|op| matches!(op, Op::PutRoute(..)));
        let table = Table { is_needed, ..plan::nft::replies::container() };
        declare(cx, &Owner::Routing(namespace.clone()), netns, table);
    }

    if !ops.is_empty() {
        cx.kernel.apply(netns, tag, &ops)?;
    }
    Ok(())
}

/// Returns default routes through the host's addresses on the bridge to which `link` leads. Docker gives a container a
/// default route on only one of its networks.
fn routes_through_host(cx: &Context, link: &ObservedLink) -> Result<Vec<Route>, kernel::Error> {
    let peer = link.info.lower.filter(|_| link.info.kind == ObservedKind::Veth);
    let Some(peer) = peer else { return Ok(Vec::new()) };
    let port = cx.kernel.host_link_by_index(peer)?.filter(|port| port.lower == Some(link.info.index));
    let Some(bridge) = port.and_then(|port| port.master) else { return Ok(Vec::new()) };

    let mut routes = Vec::new();
    for host in cx.kernel.host_addresses(Some(bridge))? {
        let gateway = host.address.addr();
        if link.addresses.iter().any(|own| own.contains(&gateway))
            && let Ok(everything) = IpNet::new(gateway, 0)
        {
            routes.push(Route::new(everything.trunc(), Some(gateway)));
        }
    }
    Ok(routes)
}
