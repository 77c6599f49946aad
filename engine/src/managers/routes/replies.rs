//! Keeps the rules of [`plan::replies`] in each sandbox that has a LAN interface and another network.

use ipnet::IpNet;
use kernel::Netns;
use model::{Endpoint, NamespaceId, Network};
use plan::replies::{self, Uplink};
use plan::{LinkTag, ObservedKind, ObservedLink, Route};

use super::RouteManager;
use crate::Error;
use crate::context::Context;
use crate::host::netns;

impl RouteManager {
    /// Brings the rules in the sandbox of `endpoint` up to date, if it is or was on a LAN.
    pub(super) fn route_replies(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let netns = netns::netns_of(&endpoint.attachment);
        if netns == Netns::Host || network.settings.driver.is_overlay() {
            return Ok(());
        }

        let attached = endpoints_inside(cx, &endpoint.attachment.namespace);
        let _guard = self.replies.lock();
        match converge(cx, &netns, &attached, LinkTag::of(endpoint.id.as_str())) {
            Err(error) if error.is_namespace_gone() => Ok(()),
            result => result.map_err(Error::kernel("route the replies of container", endpoint.display_name())),
        }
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

fn converge(cx: &Context, netns: &Netns, attached: &[(Network, Endpoint)], tag: LinkTag) -> Result<(), kernel::Error> {
    let mut links = cx.kernel.observe(netns, None)?;
    // The other links are the container's own, such as its tunnels.
    links.retain(|link| link.info.up && link.info.lower_elsewhere);
    links.truncate(replies::LIMIT);

    let mut uplinks = Vec::new();
    // The caller's interface may be gone.
    let mut tag = tag;
    for link in &links {
        let owner = attached.iter().find(|(_, endpoint)| link.info.has_tag(LinkTag::of(endpoint.id.as_str())));
        if let Some((network, endpoint)) = owner {
            tag = LinkTag::of(endpoint.id.as_str());
            let mut offered = plan::routes(network, endpoint);
            offered.retain(|route| route.settings.table.is_none());
            uplinks.push(Uplink { link, is_lan: !network.settings.driver.is_overlay(), offered });
        } else {
            uplinks.push(Uplink { link, is_lan: false, offered: routes_through_host(cx, link)? });
        }
    }

    let ops = replies::delta(&uplinks, &cx.kernel.routing_rules(netns)?);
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
