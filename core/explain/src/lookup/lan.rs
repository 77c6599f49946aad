//! What the records say about the LAN: its networks, and the addresses and URLs of its containers.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;
use model::mdns::SUFFIX;
use model::view::{EndpointView, NetworkView};
use model::{DriverKind, Family, web};

use crate::context::{FIRST_WAIT_MS, RequestContext};
use crate::inventory::PathEnd;
use crate::observer::Outcome;
use crate::{Protocol, Url};

/// The interface identifier of the simulated IPv6 client. Neither SLAAC nor a person would choose it.
pub(crate) const CLIENT_ID: Ipv6Addr = Ipv6Addr::new(0, 0, 0, 0, 0x7472, 0x756e, 0x6b6c, 0x696e);

/// The advice for a host that cannot reach its ipvlan containers.
pub(crate) const NO_ACCESS_WITH_IPVLAN: &str = "Use a macvlan network with host_access=true";

/// Returns the networks that devices on a LAN can reach.
pub(crate) fn networks<'a>(cx: &RequestContext<'a>) -> impl Iterator<Item = &'a NetworkView> + use<'a> {
    cx.inventory.networks.iter().filter(|network| network.driver != DriverKind::Overlay)
}

pub(crate) fn endpoints<'a>(cx: &RequestContext<'a>) -> impl Iterator<Item = &'a EndpointView> + use<'a> {
    networks(cx).flat_map(|network| &network.endpoints)
}

/// Returns the endpoint through which `end` has `address` on a LAN.
pub(crate) fn endpoint_at<'a>(cx: &RequestContext<'_>, end: &PathEnd<'a>, address: IpAddr) -> Option<&'a EndpointView> {
    let endpoint = end.endpoints.iter().copied().find(|endpoint| endpoint.ips().any(|own| own == address))?;
    if cx.inventory.is_overlay(&endpoint.network_id) { None } else { Some(endpoint) }
}

/// Works like [`endpoint_at`], but also for a floating IP, which the endpoint's published ports do not follow.
pub(crate) fn endpoint_holding<'a>(
    cx: &RequestContext<'_>,
    end: &PathEnd<'a>,
    address: IpAddr,
) -> Option<&'a EndpointView> {
    let is_floating_on = |endpoint: &&EndpointView| {
        let has_subnet = endpoint.addresses.iter().any(|own| own.contains(&address));
        end.located_at == Some(address) && has_subnet && !cx.inventory.is_overlay(&endpoint.network_id)
    };
    endpoint_at(cx, end, address).or_else(|| end.endpoints.iter().copied().find(is_floating_on))
}

/// Returns the LAN's known subnets in the family of `address`.
pub(crate) fn subnets(cx: &RequestContext<'_>, address: IpAddr) -> Vec<IpNet> {
    let configured = networks(cx).flat_map(|network| &network.subnets).map(|used| used.subnet.prefix);
    let assigned = endpoints(cx).flat_map(|endpoint| endpoint.addresses.iter().chain(&endpoint.advertised));
    let mut all: Vec<IpNet> = configured.chain(assigned.map(IpNet::trunc)).collect();
    all.retain(|subnet| Family::of(subnet.addr()) == Family::of(address));
    IpNet::aggregate(&all)
}

pub(crate) fn is_in_subnets(cx: &RequestContext<'_>, address: IpAddr) -> bool {
    subnets(cx, address).iter().any(|subnet| subnet.contains(&address))
}

/// Returns the endpoint's gateways and its DHCP server.
pub(crate) fn routers(endpoint: &EndpointView) -> impl Iterator<Item = IpAddr> {
    let leased = endpoint.lease.iter().flat_map(|lease| lease.gateway.into_iter().chain([lease.server]));
    leased.map(IpAddr::V4).chain(endpoint.gateways.iter().copied())
}

/// Returns whether `address` is that of the simulated client, for which nothing else answers.
pub(crate) fn is_simulated(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.segments()[4..] == CLIENT_ID.segments()[4..])
}

/// Returns the instruction that lets a host reach its own containers on `network`.
pub(crate) fn enable_host_access(cx: &RequestContext<'_>, network: &NetworkView) -> String {
    if network.driver == DriverKind::Ipvlan {
        return NO_ACCESS_WITH_IPVLAN.into();
    }
    cx.set_option(&network.name, "host_access", "true")
}

/// Completes the `advice` to use a LAN container's socket `to`, if `client` gets no response from it. Without host
/// access, the container's own host and the containers whose packets it forwards need a router or a second NIC.
pub(crate) fn advise(cx: &RequestContext<'_>, client: &PathEnd<'_>, to: SocketAddr, advice: String) -> String {
    let is_on_lan = cx.is_from_lan || client.endpoints.iter().any(|own| !cx.inventory.is_overlay(&own.network_id));
    let flow = cx.flow(Protocol::Tcp, None, to);
    if let Some(site) = client.site.as_ref().filter(|_| !is_on_lan && !client.is_stand_in)
        && let Some(endpoint) = endpoints(cx).find(|it| it.host == site.host && it.ips().any(|own| own == to.ip()))
        && let Some(network) = cx.inventory.network(&endpoint.network_id).filter(|it| !it.settings.host_access)
        && let Some(Outcome::Silent | Outcome::Error(_)) = cx.probe(site, flow, FIRST_WAIT_MS)
    {
        let enable = enable_host_access(cx, network);
        return format!("{advice}. If {} cannot reach that address, it needs host access. {enable}", client.name);
    }
    advice
}

pub(crate) fn holds(endpoint: &EndpointView, label: &str) -> bool {
    endpoint.mdns_names.iter().any(|name| name.strip_suffix(SUFFIX) == Some(label))
}

/// Returns the URL of the service that has the first label of `name`.
pub(crate) fn url_of_namesake(cx: &RequestContext<'_>, name: &str) -> Option<String> {
    let label = name.split('.').next()?;
    endpoints(cx).find(|endpoint| holds(endpoint, label)).and_then(url_of)
}

/// Returns the endpoint's URL, assuming port 80 if it declares no web port.
pub(crate) fn url_of(endpoint: &EndpointView) -> Option<String> {
    endpoint.url().or_else(|| Some(Url::of(&host_of(endpoint)?, web::Scheme::Http.default_port()).to_string()))
}

/// Returns the endpoint's best `.local` name, or else its first address.
pub(crate) fn host_of(endpoint: &EndpointView) -> Option<String> {
    endpoint.mdns_names.first().cloned().or(endpoint.ips().next().map(|address| address.to_string()))
}
