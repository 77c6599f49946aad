//! Tests a path as a device on the LAN would use it, although Trunkline cannot send from one.
//!
//! A container gets a simulated request through its parent interface, which needs no host access and passes the same
//! port mappings, filters and policies as a real one. For any other destination, this host is the device.

pub(crate) mod exposed;
mod exposing;
pub(crate) mod missing;
pub(crate) mod names;
pub(crate) mod ports;

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;
pub(crate) use missing::former_owner;
use model::view::{EndpointView, NetworkView};
use model::{DriverKind, Family, Subject};

use crate::context::RequestContext;
use crate::inventory::PathEnd;
use crate::observation::Route;
use crate::path::{FIRST_WAIT_MS, Path, Tested};
use crate::query::Outcome;
use crate::{Cause, Direction, Place, Protocol, Status, Step, StepKind, containers, step};

/// The source's name in reports.
pub(crate) const DEVICE: &str = "LAN device";

/// The interface identifier of the simulated IPv6 client. Neither SLAAC nor a person would choose it.
const CLIENT_ID: Ipv6Addr = Ipv6Addr::new(0, 0, 0, 0, 0x7472, 0x756e, 0x6b6c, 0x696e);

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

/// Returns the instruction that lets a host reach its own containers on `network`.
pub(crate) fn enable_host_access(cx: &RequestContext<'_>, network: &NetworkView) -> String {
    if network.driver == DriverKind::Ipvlan {
        return "Use a macvlan network with host_access=true".into();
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

/// Returns whether `address` is that of the simulated client, for which nothing else answers.
pub(crate) fn is_simulated(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.segments()[4..] == CLIENT_ID.segments()[4..])
}

/// Tests `path`, whose source is any device on the LAN.
pub(crate) fn test<'a>(cx: &'a RequestContext<'a>, path: &mut Path<'a>) -> Tested {
    let to = path.to.ip();
    if let Some(endpoint) = endpoint_at(cx, path.entry.as_ref().unwrap_or(&path.destination), to) {
        return simulate(cx, path, endpoint).or_else(|| broken(cx, endpoint)).unwrap_or_else(|| from_host(cx, path));
    }

    let is_internal = path.destination.is_container() && cx.inventory.host_with(to).is_none();
    let is_published = cx.route_to(&cx.this_host(), to) == Some(Route::Local);
    if to.is_loopback() || (is_internal && !is_published && !is_in_subnets(cx, to)) {
        return Tested { steps: vec![internal(cx, path)], verified: false };
    }

    let mut tested = from_host(cx, path);
    if path.destination.site.is_none()
        && let Some(step) = tested.steps.iter_mut().find(|step| step.status == Status::Failed)
    {
        *step = stray(cx, to, step.clone());
    }
    tested
}

/// Returns the subnet of `to`, and an address in it to which the container can reply.
///
/// An IPv4 subnet has no address that is sure to be free, so the router stands for its devices.
fn client(endpoint: &EndpointView, to: IpAddr) -> Option<(IpNet, IpAddr)> {
    let own = endpoint.addresses.iter().find(|own| own.addr() == to);
    let subnet = own.copied().or(IpNet::new(to, plan::ADVERTISED_PREFIX_LEN).ok())?.trunc();
    if let IpNet::V6(prefix) = subnet
        && prefix.prefix_len() <= plan::ADVERTISED_PREFIX_LEN
    {
        return Some((subnet, (prefix.addr() | CLIENT_ID).into()));
    }

    Some((subnet, routers(endpoint).find(|address| subnet.contains(address) && *address != to)?))
}

/// Returns the endpoint's gateways and its DHCP server.
pub(crate) fn routers(endpoint: &EndpointView) -> impl Iterator<Item = IpAddr> {
    let leased = endpoint.lease.iter().flat_map(|lease| lease.gateway.into_iter().chain([lease.server]));
    leased.map(IpAddr::V4).chain(endpoint.gateways.iter().copied())
}

fn simulate<'a>(cx: &'a RequestContext<'a>, path: &mut Path<'a>, endpoint: &EndpointView) -> Option<Tested> {
    let (subnet, from) = client(endpoint, path.to.ip())?;
    let mut simulated = Path { from: Some(from), ..path.clone() };
    let mut steps = simulated.test(cx).steps;
    path.destination = simulated.destination;
    if steps.is_empty() {
        return None;
    }

    for step in steps.iter_mut().filter(|step| step.status == Status::Failed) {
        *step = for_all_devices(step.clone(), from, subnet);
    }
    let summary = format!("A request from {from} is simulated on network {}", endpoint.network);
    steps.insert(0, Step::ok(StepKind::Switch, Place::default(), summary));
    let verified = steps.iter().all(|step| step.status != Status::Failed);
    Some(Tested { steps, verified })
}

/// Reports a known fault of an endpoint that cannot even receive a simulated request.
fn broken(cx: &RequestContext<'_>, endpoint: &EndpointView) -> Option<Tested> {
    let findings = cx.observer.findings();
    let mut problems = findings.iter().filter(|finding| !finding.code.is_warning());
    let finding = problems.find(|it| it.object == Subject::Endpoint && it.name == endpoint.name)?;
    let summary = format!("{} has no working interface on network {}", endpoint.name, endpoint.network);
    let step = missing::of_finding(cx, Cause::InterfaceMissing, &summary, finding);
    (endpoint.host == cx.inventory.this).then(|| Tested { steps: vec![step], verified: false })
}

/// Adapts a failure of the client `from` to the `subnet` that it stands for.
fn for_all_devices(step: Step, from: IpAddr, subnet: IpNet) -> Step {
    match step.cause {
        Some(Cause::NeighborUnreachable) if step.direction == Direction::Reply => {
            let summary = format!("The request arrives, but the reply cannot be tested: {}", step.summary);
            let step = Step { summary, cause: Some(Cause::GatewayUnreachable), status: Status::Unknown, ..step };
            step.with_fix("Check the router, and the host's connection to the switch")
        }
        Some(Cause::FirewallDrop | Cause::PolicyDrop) => {
            let fix = step.fix.as_ref().map(|fix| widen(fix, from, subnet));
            let note = format!("{from} stands for {subnet}. To test one device, give its address as the source");
            Step { fix, ..step }.note(note)
        }
        _ => step,
    }
}

/// Replaces the address `client` in a `fix` with `subnet`. It is a word of its own, or follows `=` as in firewalld.
fn widen(fix: &str, client: IpAddr, subnet: IpNet) -> String {
    const SEPARATORS: [char; 2] = [' ', '='];

    let client = client.to_string();
    let mut widened = String::new();
    for part in fix.split_inclusive(SEPARATORS) {
        if part.trim_end_matches(SEPARATORS) == client {
            widened.push_str(&part.replace(&client, &subnet.to_string()));
        } else {
            widened.push_str(part);
        }
    }
    widened
}

/// Sends the probe from this host, which proves less if the destination is on it.
fn from_host<'a>(cx: &'a RequestContext<'a>, path: &mut Path<'a>) -> Tested {
    let source = cx.inventory.host(&cx.inventory.this);
    let host = source.name.clone();
    let mut substitute = Path { source, ..path.clone() };
    let mut tested = substitute.test(cx);
    path.destination = substitute.destination;

    let is_here = path.destination.site.as_ref().is_some_and(|site| site.host == cx.inventory.this);
    let summary = if tested.steps.iter().any(|step| step.cause == Some(Cause::Isolated)) {
        tested = Tested::default();
        format!("A request from the LAN cannot be simulated, and {host} is isolated from {}", path.destination.name)
    } else if is_here && tested.verified {
        format!("{host} itself reaches {}, but a firewall may treat other devices differently", path.to)
    } else {
        return tested;
    };
    let step = Step::failed(StepKind::Switch, Cause::NotInspected, Place::default(), summary);
    let fix = format!("If it fails on another device, check the firewall of {host}");
    tested.steps.push(step.with_status(Status::Unknown).with_direction(Direction::Reply).with_fix(fix));
    tested
}

/// Returns the LAN's known subnets in the family of `address`.
fn subnets(cx: &RequestContext<'_>, address: IpAddr) -> Vec<IpNet> {
    let configured = networks(cx).flat_map(|network| &network.subnets).map(|used| used.subnet.prefix);
    let assigned = endpoints(cx).flat_map(|endpoint| endpoint.addresses.iter().chain(&endpoint.advertised));
    let mut all: Vec<IpNet> = configured.chain(assigned.map(IpNet::trunc)).collect();
    all.retain(|subnet| Family::of(subnet.addr()) == Family::of(address));
    IpNet::aggregate(&all)
}

pub(crate) fn is_in_subnets(cx: &RequestContext<'_>, address: IpAddr) -> bool {
    subnets(cx, address).iter().any(|subnet| subnet.contains(&address))
}

/// Reports an address that means something only on its host or in its overlay.
fn internal(cx: &RequestContext<'_>, path: &Path<'_>) -> Step {
    let to = path.to.ip();
    let end = &path.destination;
    let summary = format!("{to} is not in the LAN's subnet, so other devices cannot reach it");
    let step = Step::failed(StepKind::Address, Cause::OutsideLan, Place::default(), summary);
    if to.is_loopback() {
        return step.note("On each device, it is that device itself").with_fix(missing::LIST_URLS);
    }

    let fix = match containers::details(cx, end) {
        Some(found) => exposing::way_to(cx, &found),
        None => format!("Connect {} to a network on the LAN, or publish its port", end.name),
    };
    step.note(format!("It is the address of {} on a bridge or an overlay", end.name)).with_fix(fix)
}

/// Completes the `symptom` of an address that no container or host has, which may be out of date.
fn stray(cx: &RequestContext<'_>, to: IpAddr, symptom: Step) -> Step {
    use Cause::{GatewayUnreachable, IcmpError, NeighborUnreachable, NoRoute, PacketLost};

    if symptom.cause == Some(NeighborUnreachable)
        && let Some(step) = former_owner(cx, to)
    {
        return step.note(symptom.summary);
    }

    let known = subnets(cx, to);
    let is_silent = matches!(symptom.cause, Some(GatewayUnreachable | IcmpError | NoRoute | PacketLost));
    let is_private = match to {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    };
    let step = if is_silent && is_private && !known.is_empty() && !is_in_subnets(cx, to) {
        let summary = format!("{to} is not in the LAN's subnet {}, and does not respond", step::list(known));
        Step::failed(StepKind::Address, Cause::OutsideLan, Place::default(), summary).note(symptom.summary)
    } else if symptom.cause == Some(NeighborUnreachable) {
        symptom.note("No container has this address")
    } else {
        return symptom;
    };

    let name = cx.url.as_ref().map(|url| url.host.as_str()).filter(|host| host.parse::<IpAddr>().is_err());
    step.with_fix(match (name, name.and_then(|name| names::url_of_namesake(cx, name))) {
        (Some(name), Some(url)) => format!("Open {url} instead, or correct the DNS record of {name}"),
        (Some(name), None) => format!("Correct the DNS record of {name}, or check that the device is running"),
        _ => format!("Check the address, and that its device is running. {}", missing::LIST_URLS),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remedy::{Chain, Packet, Remedy};

    #[test]
    fn exception_of_every_firewall_admits_the_whole_lan() {
        let source = [10, 0, 0, 1].into();
        let destination = [10, 0, 0, 12].into();
        let packet = Packet {
            source,
            destination,
            protocol: Protocol::Tcp,
            port: Some(80),
            is_reply: false,
            established: false,
        };
        let chain = |iptables| Chain { family: "ip".into(), table: "filter".into(), name: "INPUT".into(), iptables };

        for (remedy, expected) in [
            (Remedy::Accept(chain(true), vec![packet]), "-s 10.0.0.0/24 -d 10.0.0.12 "),
            (Remedy::Accept(chain(false), vec![packet]), "saddr 10.0.0.0/24 ip daddr 10.0.0.12 "),
            (Remedy::Ufw("input".into(), packet), "from 10.0.0.0/24 to 10.0.0.12 "),
            (Remedy::Firewalld("input".into(), packet), "address=10.0.0.0/24 destination address=10.0.0.12 "),
        ] {
            let step = Step::failed(StepKind::Firewall, Cause::FirewallDrop, Place::default(), "");
            let step = step.with_fix(remedy.command().unwrap());
            let fix = for_all_devices(step, source, "10.0.0.0/24".parse().unwrap()).fix.unwrap();
            assert!(fix.contains(expected), "{fix}");
        }
    }
}
