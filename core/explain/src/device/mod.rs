//! Tests a path as a device on the LAN would use it, although Trunkline cannot send from one.
//!
//! A container gets a simulated request through its parent interface, which needs no host access and passes the same
//! port mappings, filters and policies as a real one. For any other destination, this host is the device.

pub(crate) mod exposed;

use std::net::IpAddr;

use ipnet::IpNet;
use model::Subject;
use model::view::EndpointView;

use crate::capture::ProbeCapture;
use crate::context::RequestContext;
use crate::lookup::{containers, known, lan};
use crate::names::mdns::{exposing, missing};
use crate::observer::Route;
use crate::path::{Path, Tested};
use crate::report::{Cause, Direction, Place, Status, Step, StepKind, step};

/// The source's name in reports.
pub(crate) const DEVICE: &str = "LAN device";

/// Tests `path`, whose source is any device on the LAN.
pub(crate) fn test<'a>(cx: &'a RequestContext<'a>, path: &mut Path<'a>) -> Tested {
    let to = path.to.ip();
    if let Some(endpoint) = lan::endpoint_holding(cx, path.entry.as_ref().unwrap_or(&path.destination), to) {
        return simulate(cx, path, endpoint).or_else(|| broken(cx, endpoint)).unwrap_or_else(|| from_host(cx, path));
    }

    let is_internal = path.destination.is_container() && cx.inventory.host_with(to).is_none();
    let is_published = cx.route_to(&cx.this_host(), to) == Some(Route::Local);
    if to.is_loopback() || (is_internal && !is_published && !lan::is_in_subnets(cx, to) && !is_on_parent(cx, path)) {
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

/// Returns whether the destination has its address on a macvlan or ipvlan interface. No record says so if the runtime's
/// own driver has created that.
fn is_on_parent(cx: &RequestContext<'_>, path: &Path<'_>) -> bool {
    let to = path.to.ip();
    let Some(site) = &path.destination.site else { return false };
    if cx.inventory.owner(to, &path.source).is_some() {
        return false;
    }

    let flow = cx.flow(path.protocol, None, path.to);
    let (capture, ()) = ProbeCapture::run(cx, &[site.clone()].into(), flow, &[], || ());
    capture.interfaces().any(|at| at.has(to) && at.shares_parent())
}

/// Returns the subnet of `to`, and an address in it to which the container can reply.
///
/// An IPv4 subnet has no address that is sure to be free, so the router stands for its devices.
fn client(endpoint: &EndpointView, to: IpAddr) -> Option<(IpNet, IpAddr)> {
    let own = endpoint.addresses.iter().find(|own| own.contains(&to));
    let subnet = own.copied().or(IpNet::new(to, plan::ADVERTISED_PREFIX_LEN).ok())?.trunc();
    if let IpNet::V6(prefix) = subnet
        && prefix.prefix_len() <= plan::ADVERTISED_PREFIX_LEN
    {
        return Some((subnet, (prefix.addr() | lan::CLIENT_ID).into()));
    }

    Some((subnet, lan::routers(endpoint).find(|address| subnet.contains(address) && *address != to)?))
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
    let step = known::of_finding(cx, Cause::InterfaceMissing, &summary, finding);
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
    let isolation = tested.steps.iter().find(|step| step.cause == Some(Cause::Isolated));
    let (summary, fix) = if let Some(isolation) = isolation {
        let summary = format!("{}, and a request from the LAN cannot be simulated", isolation.summary);
        tested = Tested::default();
        (summary, "Try it on another device, because only the container's own host is isolated".to_owned())
    } else if is_here && tested.verified {
        let summary = format!("{host} itself reaches {}, but a firewall may treat other devices differently", path.to);
        (summary, format!("If it fails on another device, check the firewall of {host}"))
    } else {
        return tested;
    };
    let step = Step::failed(StepKind::Switch, Cause::NotInspected, Place::default(), summary);
    tested.steps.push(step.with_status(Status::Unknown).with_direction(Direction::Reply).with_fix(fix));
    tested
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
        && let Some(step) = missing::former_owner(cx, to)
    {
        return step.note(symptom.summary);
    }

    let known = lan::subnets(cx, to);
    let is_silent = matches!(symptom.cause, Some(GatewayUnreachable | IcmpError | NoRoute | PacketLost));
    let is_private = match to {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    };
    let step = if is_silent && is_private && !known.is_empty() && !lan::is_in_subnets(cx, to) {
        let summary = format!("{to} is not in the LAN's subnet {}, and does not respond", step::list(known));
        Step::failed(StepKind::Address, Cause::OutsideLan, Place::default(), summary).note(symptom.summary)
    } else if symptom.cause == Some(NeighborUnreachable) {
        symptom.note("No container has this address")
    } else {
        return symptom;
    };

    let name = cx.url.as_ref().map(|url| url.host.as_str()).filter(|host| host.parse::<IpAddr>().is_err());
    step.with_fix(match (name, name.and_then(|name| lan::url_of_namesake(cx, name))) {
        (Some(name), Some(url)) => format!("Open {url} instead, or correct the DNS record of {name}"),
        (Some(name), None) => format!("Correct the DNS record of {name}, or check that the device is running"),
        _ => format!("Check the address, and that its device is running. {}", missing::LIST_URLS),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remedy::{Chain, Packet, Remedy};
    use crate::request::Protocol;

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
