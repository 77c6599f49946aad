//! Hosts that are down.

use super::forwarding;
use crate::capture::{Handoff, Leg};
use crate::context::RequestContext;
use crate::inventory::{PathEnd, Site};
use crate::report::{Cause, Step, StepKind};

/// Reports a path end whose host the cluster considers failed.
pub(crate) fn failed(cx: &RequestContext<'_>, end: &PathEnd<'_>) -> Option<Step> {
    let site = end.site.as_ref().filter(|site| cx.inventory.failed_hosts.contains(&site.host))?;
    Some(step(cx, end, site, "has failed").note("Its store lease has expired, and it answers no other host"))
}

/// Replaces `symptom` if it only says that the receiver is silent, and the receiver's whole host is.
pub(super) fn instead_of(leg: &Leg<'_>, symptom: Step) -> Step {
    use Cause::{FdbMissing, IcmpError, NeighborUnreachable, NoReply, PacketLost, TunnelBlocked, VlanBlocked};

    let silences = [FdbMissing, IcmpError, NeighborUnreachable, NoReply, PacketLost, TunnelBlocked, VlanBlocked];
    let is_silence = symptom.cause.is_some_and(|cause| silences.contains(&cause));
    if !is_silence {
        return symptom;
    }

    match misrouted(leg).or_else(|| failed(leg.cx, leg.to)).or_else(|| absent(leg)) {
        Some(step) => step.note(symptom.summary).notes(symptom.evidence),
        None => symptom,
    }
}

/// Reports that the receiver's host is silent because the sender's host routes its address into a VPN.
fn misrouted(leg: &Leg<'_>) -> Option<Step> {
    let site = leg.to.site.as_ref().filter(|site| !leg.cx.is_inspected(&site.host))?;
    let address = leg.cx.inventory.vtep(&site.host)?;
    forwarding::captured_by_vpn(leg, &Site::host(&leg.origin?.host), address)
}

/// Reports a host on the sender's link that answers neither queries nor ARP, before the cluster has noticed.
fn absent(leg: &Leg<'_>) -> Option<Step> {
    let cx = leg.cx;
    let site = leg.to.site.as_ref().filter(|site| !leg.cx.is_inspected(&site.host))?;
    let address = cx.inventory.vtep(&site.host)?;
    let route = Handoff::toward(cx, leg.capture, &Site::host(&leg.origin?.host), address)?;
    if !route.is_vacant(cx) {
        return None;
    }

    let evidence = format!("Nothing answers for its address {address} on {}", cx.name_of(route.at));
    Some(step(cx, leg.to, site, "does not respond").note(evidence))
}

fn step(cx: &RequestContext<'_>, end: &PathEnd<'_>, site: &Site, state: &str) -> Step {
    let host = cx.inventory.host_name(&site.host);
    let place = cx.place(&Site::host(&site.host));
    let role = if end.endpoint().is_some() { format!(", which runs {},", end.name) } else { String::new() };
    Step::failed(StepKind::Host, Cause::HostFailed, place, format!("Host {host}{role} {state}"))
        .with_fix(format!("Check that {host} is running and connected to the network"))
}
