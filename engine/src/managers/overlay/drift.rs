//! Reports drift in the interfaces and peer entries of an overlay.

use kernel::Netns;
use model::view::Finding;
use model::{Endpoint, FindingCode, Network, Stage, Subject};
use plan::{LinkKind, LinkPlan, PeerEntry, PeerOp};

use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::interfaces::{namespaces, sandbox};
use crate::managers::overlay::{OverlayManager, OverlayNamespace, peers};
use crate::{Error, findings, persist};

impl OverlayManager {
    /// Reports drift in an overlay's namespace, interfaces and peer entries on this host.
    pub(crate) fn check_segment(
        &self,
        cx: &Context,
        network: &Network,
        endpoints: &[Endpoint],
    ) -> Result<Vec<Finding>, Error> {
        if !network.settings.driver.is_overlay() {
            return Ok(Vec::new());
        }

        // Skip reserved endpoints, which have no interface yet.
        let endpoints: Vec<&Endpoint> = endpoints
            .iter()
            .filter(|endpoint| persist::handoff_stage(cx, &endpoint.id) != Some(Stage::Reserved))
            .collect();
        if endpoints.is_empty() && cx.registry.lock().host_addresses(&network.id).is_empty() {
            return Ok(Vec::new());
        }
        let Some(overlay_ns) = self.existing_namespace(cx, network) else {
            let problem = "network namespace is missing";
            return Ok(vec![overlay_finding(FindingCode::ConfigurationDrift, network, problem)]);
        };

        let mut findings = Vec::new();
        for plan in self.segment_plans(cx, network, overlay_ns.mtu)? {
            if let Some(problem) = plan_drift(cx, &overlay_ns.netns(), &plan)? {
                let problem = format!("{}: {problem}", plan.link.alias);
                findings.push(overlay_finding(FindingCode::ConfigurationDrift, network, &problem));
            }
        }

        for op in peers::peer_drift(cx, &self.tables.lock(), network, &overlay_ns)? {
            let problem = match op {
                PeerOp::Put(entry) => format!("missing {}", describe(&entry)),
                PeerOp::Delete(entry) => format!("stale {}", describe(&entry)),
            };
            findings.push(overlay_finding(FindingCode::ConfigurationDrift, network, &problem));
        }

        for endpoint in endpoints {
            findings.extend(check_endpoint(cx, network, endpoint, &overlay_ns));
        }
        Ok(findings)
    }
}

/// Builds a finding that points to the automatic repair, unless `problem` has a hint of its own.
fn overlay_finding(code: FindingCode, network: &Network, problem: &str) -> Finding {
    let finding = Finding::new(code, Subject::Overlay, &network.name, problem);
    Finding { hint: finding.hint.or_else(|| Some(AUTO_REPAIR_HINT.into())), ..finding }
}

/// Reports drift in an endpoint's MAC address, bridge ports and egress interface.
fn check_endpoint(cx: &Context, network: &Network, endpoint: &Endpoint, overlay_ns: &OverlayNamespace) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(problem) = changed_mac(cx, endpoint) {
        findings.push(findings::endpoint_finding(FindingCode::MacAddressChanged, endpoint, problem));
    }

    let mut links = Vec::new();
    if let Some(port) = plan::overlay::port(network, endpoint, overlay_ns.mtu) {
        links.push(("overlay bridge port", overlay_ns.netns(), port));
    }
    if !endpoint.egress.is_empty() && namespaces::netns_of(&endpoint.attachment) != Netns::Host {
        let link = plan::overlay::egress(network, endpoint, &endpoint.egress);
        links.push(("egress interface", namespaces::netns_of(&endpoint.attachment), link));
        if let Some(port) = plan::overlay::egress_port(endpoint) {
            links.push(("egress bridge port", Netns::Host, port));
        }
    }

    for (title, netns, plan) in links {
        match plan_drift(cx, &netns, &plan) {
            Ok(None) => {}
            Ok(Some(problem)) => {
                let problem = format!("{title}: {problem}");
                findings.push(findings::endpoint_finding(FindingCode::ConfigurationDrift, endpoint, problem));
            }
            Err(error) => findings.push(findings::endpoint_finding(FindingCode::InspectionFailed, endpoint, error)),
        }
    }
    findings
}

/// Reports an endpoint whose MAC address was changed, because the bridge's anti-spoofing filter drops its frames.
fn changed_mac(cx: &Context, endpoint: &Endpoint) -> Option<String> {
    let planned = endpoint.ep_iface.mac?;
    let mut links = sandbox::observe_endpoint(cx, endpoint).ok()?;
    let link = links.pop()?.info;
    let actual = link.mac?;
    if actual == planned {
        return None;
    }

    Some(format!(
        "MAC address was changed to {actual}, so the container is unreachable; hint: run `ip link set {} address \
         {planned}` in the container",
        link.name
    ))
}

fn plan_drift(cx: &Context, netns: &Netns, plan: &LinkPlan) -> Result<Option<String>, Error> {
    let failed = Error::kernel("inspect", &plan.link.alias);
    let observed = match plan.link.kind {
        LinkKind::Veth(None) => cx.kernel.observe_port(netns, plan),
        _ => cx.kernel.observe(netns, Some(&[plan.link.tag])).map(|links| links.into_iter().next()),
    };
    let observed = observed.map_err(failed)?;

    let ops = plan::delta(plan, observed.as_ref());
    if !ops.is_empty() {
        return Ok(Some(findings::changes(&ops)));
    }

    let Some(link) = observed else { return Ok(None) };
    if !link.port.as_ref().is_some_and(|port| port.blocked) {
        return Ok(None);
    }

    let mut command = format!("bridge link set dev {} state 3", link.info.name);
    if let Some(namespace) = netns.namespace() {
        command = format!("nsenter --net={} {command}", namespace.path.display());
    }
    Ok(Some(format!("port is not in the forwarding state; hint: run `{command}`")))
}

fn describe(entry: &PeerEntry) -> String {
    match entry {
        PeerEntry::Neighbor { address, mac, .. } => format!("neighbor entry for {address} ({mac})"),
        PeerEntry::Fdb { mac, vtep, .. } => format!("FDB entry for {mac} (host {vtep})"),
    }
}
