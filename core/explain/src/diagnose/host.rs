//! Hosts that are down.

use super::{Leg, forwarding};
use crate::case::Case;
use crate::inventory::{Side, Site};
use crate::trail::Handoff;
use crate::{Cause, Step, StepKind};

/// Reports a side whose host the cluster considers failed.
pub(crate) fn failed(case: &Case<'_>, side: &Side<'_>) -> Option<Step> {
    let site = side.site.as_ref().filter(|site| case.inventory.failed_hosts.contains(&site.host))?;
    Some(step(case, side, site, "has failed").note("Its store lease has expired, and it answers no other host"))
}

/// Replaces `symptom` if it only says that the receiver is silent, and the receiver's whole host is.
pub(super) fn instead_of(leg: &Leg<'_>, symptom: Step) -> Step {
    use Cause::{FdbMissing, IcmpError, NeighborUnreachable, NoReply, PacketLost, TunnelBlocked, VlanBlocked};

    let silences = [FdbMissing, IcmpError, NeighborUnreachable, NoReply, PacketLost, TunnelBlocked, VlanBlocked];
    let is_silence = symptom.cause.is_some_and(|cause| silences.contains(&cause));
    if !is_silence {
        return symptom;
    }

    match misrouted(leg).or_else(|| failed(leg.case, leg.to)).or_else(|| absent(leg)) {
        Some(step) => step.note(symptom.summary).notes(symptom.evidence),
        None => symptom,
    }
}

/// Reports that the receiver's host is silent because the sender's host routes its address into a VPN.
fn misrouted(leg: &Leg<'_>) -> Option<Step> {
    let site = leg.to.site.as_ref().filter(|site| !leg.case.is_inspected(&site.host))?;
    let address = leg.case.inventory.vtep(&site.host)?;
    forwarding::captured_by_vpn(leg, &Site::host(&leg.origin?.host), address)
}

/// Reports a host on the sender's link that answers neither queries nor ARP, before the cluster has noticed.
fn absent(leg: &Leg<'_>) -> Option<Step> {
    let case = leg.case;
    let site = leg.to.site.as_ref().filter(|site| !leg.case.is_inspected(&site.host))?;
    let address = case.inventory.vtep(&site.host)?;
    let route = Handoff::toward(case, leg.round, &Site::host(&leg.origin?.host), address)?;
    if !route.is_vacant(case) {
        return None;
    }

    let evidence = format!("Nothing answers for its address {address} on {}", case.name_of(route.at));
    Some(step(case, leg.to, site, "does not respond").note(evidence))
}

fn step(case: &Case<'_>, side: &Side<'_>, site: &Site, state: &str) -> Step {
    let host = case.inventory.host_name(&site.host);
    let place = case.place(&Site::host(&site.host));
    let role = if side.endpoint().is_some() { format!(", which runs {},", side.name) } else { String::new() };
    Step::failed(StepKind::Host, Cause::HostFailed, place, format!("Host {host}{role} {state}"))
        .with_fix(format!("Check that {host} is running and connected to the network"))
}
