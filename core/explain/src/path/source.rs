//! Makes a probe leave a container as the container's own connection does.

use model::view::EndpointView;

use crate::context::RequestContext;
use crate::inventory::egress_addresses;
use crate::observer::Route;
use crate::path::{Path, multicast};

/// Puts the source's endpoint that leads to the destination first. Returns a remark if the request has named another.
///
/// The route alone selects the interface, which drops a packet that has the address of another one.
pub(crate) fn follow_route(cx: &RequestContext<'_>, path: &mut Path<'_>) -> Option<String> {
    let to = path.to.ip();
    let source = &mut path.source;
    let site = source.site.as_ref().filter(|site| site.space.is_container() && !multicast::is_group(to, source))?;
    let chosen = if let Some(Route::Via { source, .. }) = cx.route_to(site, to) { source } else { None };
    let is_used = |own: &EndpointView| own.ips().chain(egress_addresses(own)).any(|ip| Some(ip) == chosen);

    let named = source.endpoint().filter(|_| source.pinned);
    source.endpoints.sort_by_key(|endpoint| {
        let is_on_link = endpoint.addresses.iter().any(|own| own.contains(&to));
        (!is_on_link, !is_used(endpoint), cx.inventory.is_overlay(&endpoint.network_id))
    });

    let chosen = chosen?;
    let is_egress = |address| named.is_some_and(|own| egress_addresses(own).any(|ip| ip == address));
    path.from = path.from.filter(|from| named.is_some_and(is_used) && is_egress(*from) == is_egress(chosen));

    let named = named.filter(|own| !is_used(own))?;
    let used = source.endpoints.iter().find(|own| is_used(own));
    let way = used.map_or_else(|| format!("its address {chosen}"), |own| format!("network {}", own.network));
    Some(format!("The route of {} to {to} uses {way}, not network {}", source.name, named.network))
}
