//! Reports drift in the interfaces and peer entries of an overlay.

use crate::Error;
use crate::context::Context;
use crate::findings::{AUTO_REPAIR_HINT, changes};
use crate::managers::overlay::OverlayManager;
use crate::managers::overlay::namespace::{segment_plans, stands};
use crate::managers::overlay::peers::{overlay_namespace, peer_drift};
use crate::persist::handoff_stage;
use crate::place::place;
use kernel::Netns;
use model::view::Finding;
use model::{Endpoint, FindingCode, Network, Stage};
use plan::{LinkPlan, PeerEntry, PeerOp};

/// What is wrong with an overlay on this host.
pub(crate) fn check_overlay(
    manager: &OverlayManager,
    cx: &Context,
    network: &Network,
    endpoints: &[Endpoint],
) -> Result<Vec<Finding>, Error> {
    // Those that have no link yet need nothing.
    let reserved = |e: &&Endpoint| handoff_stage(cx, &e.id) == Some(Stage::Reserved);
    let endpoints: Vec<&Endpoint> = endpoints.iter().filter(|e| !reserved(e)).collect();
    if !network.settings.driver.is_overlay() || endpoints.is_empty() {
        return Ok(Vec::new());
    }
    let about = |code, problem: String| {
        Finding::new(code, "overlay", &network.name, format!("{problem}; hint: {AUTO_REPAIR_HINT}"))
    };
    let Some(overlay_ns) = overlay_namespace(manager, &network.id).filter(|overlay_ns| stands(cx, overlay_ns)) else {
        return Ok(vec![about(FindingCode::OverlayNamespaceMissing, "network namespace is missing".into())]);
    };
    let mut found = Vec::new();
    for plan in segment_plans(manager, cx, network, overlay_ns.mtu)? {
        let title = plan.link.alias.clone();
        found.extend(
            plan_drift(cx, &overlay_ns.place(), plan)?
                .map(|problem| about(FindingCode::OverlayInterfaceDrift, format!("{title}: {problem}"))),
        );
    }
    for op in peer_drift(cx, &manager.tables.lock(), network, &overlay_ns)? {
        found.push(match op {
            PeerOp::Put(entry) => about(FindingCode::PeerEntryMissing, format!("missing {}", describe(&entry))),
            PeerOp::Delete(entry) => about(FindingCode::PeerEntryStale, format!("stale {}", describe(&entry))),
        });
    }
    for endpoint in endpoints {
        found.extend(
            changed_mac(cx, endpoint)
                .map(|problem| Finding::new(FindingCode::MacAddressChanged, "endpoint", &endpoint.name, problem)),
        );
        let port = plan::overlay::port(network, endpoint, overlay_ns.mtu)
            .map(|plan| ("overlay bridge port", overlay_ns.place(), plan));
        let way_out = (!endpoint.egress.is_empty()).then(|| {
            let link = plan::overlay::egress(network, endpoint, &endpoint.egress);
            let port = plan::overlay::egress_port(endpoint).map(|port| ("egress bridge port", Netns::Host, port));
            [Some(("egress interface", place(&endpoint.attachment), link)), port]
        });
        for (title, at, plan) in port.into_iter().chain(way_out.into_iter().flatten().flatten()) {
            match plan_drift(cx, &at, plan) {
                Ok(problem) => {
                    found.extend(problem.map(|p| {
                        Finding::new(
                            FindingCode::OverlayInterfaceDrift,
                            "endpoint",
                            &endpoint.name,
                            format!("{title}: {p}"),
                        )
                    }));
                }
                Err(error) => {
                    found.push(Finding::new(FindingCode::InspectionFailed, "endpoint", &endpoint.name, error))
                }
            }
        }
    }
    Ok(found)
}

/// An overlay's bridge takes frames of an endpoint's own MAC address alone, which others can't have then.
fn changed_mac(cx: &Context, endpoint: &Endpoint) -> Option<String> {
    let (planned, tag) = (endpoint.ep_iface.mac?, plan::LinkTag::of(endpoint.id.as_str()));
    let link = cx.kernel.observe(&place(&endpoint.attachment), Some(&[tag])).ok()?.pop()?.info;
    let now = link.mac.filter(|now| *now != planned)?;
    Some(format!(
        "MAC address was changed to {now}, so the endpoint is unreachable; hint: run `ip link set {} address \
         {planned}` in the container",
        link.name
    ))
}

fn plan_drift(cx: &Context, at: &Netns, plan: LinkPlan) -> Result<Option<String>, Error> {
    let failed = Error::kernel("inspect", &plan.link.alias);
    let seen = cx.kernel.observe(at, Some(&[plan.link.tag])).map_err(failed)?;
    let ops = plan::delta(&plan, seen.first());
    Ok((!ops.is_empty()).then(|| changes(&ops)))
}

fn describe(entry: &PeerEntry) -> String {
    match entry {
        PeerEntry::Neighbour { address, mac, .. } => format!("neighbor entry for {address} ({mac})"),
        PeerEntry::Fdb { mac, vtep, .. } => format!("FDB entry for {mac} (VTEP {vtep})"),
    }
}
