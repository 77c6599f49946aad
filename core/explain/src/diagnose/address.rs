//! Problems with a container's address that a working probe does not rule out.

use std::net::IpAddr;

use model::{ExposedTarget, Family, Lease};

use crate::capture::{Handoff, Leg, ProbeCapture};
use crate::context::{Interface, RequestContext};
use crate::inventory::{PathEnd, Site};
use crate::lookup::containers;
use crate::observer::{Outcome, Selector, Space};
use crate::{Cause, Direction, Protocol, Status, Step, StepKind};

const DHCP_SERVER_PORT: u16 = 67;
/// How long to wait for a "port unreachable" error from the DHCP server's machine, in milliseconds.
const DHCP_WAIT_MS: u32 = 300;
/// The time that a renewal may take before it counts as overdue, in milliseconds.
const RENEWAL_GRACE_MS: u64 = 10_000;

/// Reports another device that answers for the address of a container on a LAN.
pub(crate) fn duplicate(cx: &RequestContext<'_>, capture: &ProbeCapture, end: &PathEnd<'_>) -> Option<Step> {
    let endpoint = end.endpoint()?;
    let site = end.site.as_ref()?;
    let family = Family::of(capture.flow.destination.ip());
    let own: Vec<IpAddr> = endpoint.ips().filter(|own| Family::of(*own) == family).collect();

    let mut on_lan = capture.interfaces_in(site).filter(|at| at.shares_parent() && !at.link.no_arp);
    let at = on_lan.find(|at| own.iter().any(|address| at.has(*address)))?;
    let owners = cx.solicit(at, &own)?;
    let (address, other) = owners.into_iter().find(|(_, mac)| Some(*mac) != at.link.mac)?;

    let remedy = match containers::details(cx, end) {
        _ if endpoint.exposed.is_some() => {
            let command = ExposedTarget::reattach_command(&endpoint.network, &endpoint.name);
            format!("let the service get another. {}", cx.run_in(&Site::host(&endpoint.host), "", &command))
        }
        Some(found) if endpoint.lease.is_some() => {
            format!("let the container get another. {}", found.run(cx, "restart"))
        }
        _ => format!("exclude it from the network's range and restart {}", end.name),
    };
    let fix = format!("Change the address of {other}, or {remedy}");
    let summary = format!("Another device, {other}, also has the address {address} of {}", end.name);
    Some(
        Step::failed(StepKind::Neighbor, Cause::DuplicateAddress, cx.place_of(at), summary)
            .note("Neighbors send their packets to whichever of the two answered last")
            .with_fix(fix),
    )
}

/// Reports that several devices answer for a destination outside the cluster.
pub(crate) fn contested(cx: &RequestContext<'_>, handoff: &Handoff<'_>) -> Option<Step> {
    let owners = cx.solicit(handoff.at, &[handoff.next_hop()])?;
    let [(address, a), (_, b), ..] = owners[..] else { return None };

    let summary = format!("Both {a} and {b} answer for {address}");
    // A machine with two interfaces on one LAN does this too, without harm.
    let step = Step::failed(StepKind::Neighbor, Cause::DuplicateAddress, cx.place_of(handoff.at), summary);
    Some(step.with_status(Status::Unknown).with_fix("Unless both belong to one machine, change the address of one"))
}

/// Reports a lease of the interface's container that has run out.
pub(crate) fn expired_lease(cx: &RequestContext<'_>, at: Interface<'_>) -> Option<Step> {
    let lease =
        at.state.leases.iter().find(|lease| lease.expires_at().is_some_and(|expiry| expiry <= cx.observer.now()))?;
    let summary = format!("The DHCP lease of {} for {} has expired", cx.name(at.site), lease.address.addr());
    Some(Step::failed(StepKind::Address, Cause::DhcpFailed, cx.place_of(at), summary).with_fix(dhcp_fix(lease)))
}

/// Warns about a lease whose server is down, because the container will lose its address.
pub(crate) fn lease_at_risk(cx: &RequestContext<'_>, capture: &ProbeCapture, end: &PathEnd<'_>) -> Option<Step> {
    let site = end.site.as_ref()?;
    let state = capture.states.get(site)?;
    state.leases.iter().find_map(|lease| check_lease(cx, end, site, lease))
}

fn check_lease(cx: &RequestContext<'_>, end: &PathEnd<'_>, site: &Site, lease: &Lease) -> Option<Step> {
    let server = lease.server;
    let now = cx.observer.now();
    let expiry = lease.expires_at()?;

    let is_overdue = lease.renew_at().is_some_and(|due| now.0 > due.0.saturating_add(RENEWAL_GRACE_MS));
    let flow = cx.flow(Protocol::Udp, None, (server, DHCP_SERVER_PORT).into());
    let evidence = if is_overdue {
        "The renewal is overdue".to_owned()
    } else {
        let outcome = cx.probe(site, flow, DHCP_WAIT_MS)?;
        if outcome != Outcome::Refused {
            return None;
        }
        format!("Nothing listens on UDP port {DHCP_SERVER_PORT} of {server}")
    };

    let remaining = match expiry.0.saturating_sub(now.0) / 1000 {
        0 => "has expired".to_owned(),
        seconds => format!("expires in {seconds} seconds"),
    };
    let summary = format!("DHCP server {server} is not responding, and the lease of {} {remaining}", end.name);
    let step = Step::failed(StepKind::Address, Cause::DhcpFailed, cx.place(site), summary);
    Some(step.with_status(Status::Warning).note(evidence).with_fix(dhcp_fix(lease)))
}

fn dhcp_fix(lease: &Lease) -> String {
    format!("Check that the DHCP server at {} is running", lease.server)
}

/// Replaces `symptom` if it says that nothing has the destination address, which belongs to a stopped container.
pub(crate) fn instead_of(leg: &Leg<'_>, symptom: Step) -> Step {
    let is_vacant = symptom.cause == Some(Cause::NeighborUnreachable) && leg.to.site.is_none();
    let Some(origin) = leg.origin else { return symptom };
    if !is_vacant || leg.direction != Direction::Request {
        return symptom;
    }

    let found = containers::on_host(leg.cx, &origin.host, Selector::Address(leg.flow.destination.ip()));
    match found.first().and_then(|found| found.stopped(leg.cx)) {
        Some(step) => step.note(symptom.summary),
        None => mention_unknown_containers(leg, symptom),
    }
}

/// Extends the advice for an address that a host asks for in vain, if it may be that of one of its own containers.
fn mention_unknown_containers(leg: &Leg<'_>, symptom: Step) -> Step {
    let Some(runtime) = leg.cx.unknown_runtime() else { return symptom };
    let is_on_lan = leg.capture.interfaces().any(|at| {
        let is_place = leg.cx.place_of(at) == symptom.place;
        is_place && at.site.space == Space::Host && leg.capture.is_uplink(at)
    });
    let Some(fix) = symptom.fix.clone().filter(|_| is_on_lan) else { return symptom };

    let isolation = "If it is a container on the runtime's own macvlan or ipvlan network, its host cannot reach it";
    symptom.with_fix(format!("{fix}. {isolation}. {}", runtime.caveat()))
}
