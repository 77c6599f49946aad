//! Builds the findings and hints that several modules report. [`repairs`] and [`restarts`] remember problems that an
//! audit could not see afterward.

pub(crate) mod repairs;
pub(crate) mod restarts;

use model::view::Finding;
use model::{Endpoint, ExposedTarget, FindingCode, LinkName, Network, Problem, Subject};
use plan::overlay::DOCKER_BRIDGE;

/// Advice for problems that the periodic audit repairs.
pub(crate) const AUTO_REPAIR_HINT: &str = "the daemon should repair this within a minute; if not, check its log";

/// Adds the hint that `check` shows for resources that `gc` removes.
pub(crate) fn with_gc_hint(finding: Finding) -> Finding {
    Finding { hint: Some("run `trunkline gc` to clean up".into()), ..finding }
}

/// Creates a finding about `endpoint`.
pub(crate) fn endpoint_finding(code: FindingCode, endpoint: &Endpoint, message: impl ToString) -> Finding {
    Finding::new(code, Subject::Endpoint, endpoint.display_name(), message)
}

/// Describes drift on a managed host interface.
pub(crate) fn host_drift_problem(ops: &[plan::Op]) -> Problem {
    Problem::new(FindingCode::ConfigurationDrift, format!("{}; hint: {AUTO_REPAIR_HINT}", changes(ops)))
}

/// Reports drift on the interface through which the host reaches the containers on `network`.
pub(crate) fn host_access_drift(network: &Network, ops: &[plan::Op]) -> Finding {
    let message = format!("host-access interface: {}; hint: {AUTO_REPAIR_HINT}", changes(ops));
    Finding::new(FindingCode::ConfigurationDrift, Subject::Network, &network.name, message)
}

/// Returns the hint for a parent that is the bridge of a container runtime, and so does not lead to the LAN.
pub(crate) fn runtime_bridge_hint(parent: &str) -> Option<String> {
    if !matches!(parent, "docker0" | DOCKER_BRIDGE | "podman0" | "cni0") {
        return None;
    }
    Some(format!("{parent} is a container runtime's own bridge, so recreate the network with -o parent=auto"))
}

/// Returns the hint for a parent without a carrier.
pub(crate) fn carrier_hint(parent: &plan::LinkInfo) -> String {
    if parent.kind != plan::ObservedKind::Bridge {
        return "check the cable and the switch port".into();
    }
    runtime_bridge_hint(&parent.name).unwrap_or_else(|| "check that the bridge has an active port on the LAN".into())
}

/// Describes drift on a container's interface, which the daemon repairs only if the interface is missing.
pub(crate) fn container_drift_problem(network: &Network, endpoint: &Endpoint, ops: &[plan::Op]) -> Problem {
    if ops.iter().any(|op| matches!(op, plan::Op::AddLink(_))) {
        return Problem::new(FindingCode::InterfaceMissing, changes(ops));
    }

    let hint = if endpoint.exposed.is_some() {
        let command = ExposedTarget::reattach_command(network.name.as_str(), &endpoint.display_name());
        format!("to let the daemon attach the exposed address again, run `{command}`")
    } else {
        "to undo changes made inside the container, disconnect and reconnect it".to_owned()
    };
    Problem::new(FindingCode::InterfaceModified, format!("{}; hint: {hint}", changes(ops)))
}

/// Describes the drift that `ops` would repair, as a comma-separated list.
pub(crate) fn changes(ops: &[plan::Op]) -> String {
    // A missing link lacks everything else too.
    let reported = ops.iter().position(|op| matches!(op, plan::Op::AddLink(_))).map_or(ops, |at| &ops[..=at]);

    let mut phrases = Vec::new();
    // Hiding a link from DHCP clients is part of bringing it up, and does not show that it was visible.
    for op in reported.iter().filter(|op| !matches!(op, plan::Op::Conceal(_))) {
        // The operations can be for several links, such as both ends of a veth pair.
        let phrase = describe_drift(op);
        if !phrases.contains(&phrase) {
            phrases.push(phrase);
        }
    }
    phrases.join(", ")
}

fn describe_drift(op: &plan::Op) -> String {
    match op {
        plan::Op::AddLink(_) => "interface is missing".to_owned(),
        plan::Op::SetSysctl(s) | plan::Op::SetNamespaceSysctl(s) => format!("{} is not {}", s.key, s.value),
        plan::Op::SetMtu(mtu) => format!("MTU is not {mtu}"),
        plan::Op::SetPort(port) => format!("interface is not correctly attached to bridge {}", port.bridge),
        plan::Op::PutNeighbor(neighbor) => format!("neighbor entry {} is missing", neighbor.address),
        plan::Op::DelNeighbor(neighbor) => format!("unexpected neighbor entry {}", neighbor.address),
        plan::Op::SetAlias(_) => "interface alias is missing".into(),
        plan::Op::Conceal(_) => "interface may be visible to DHCP clients".into(),
        plan::Op::Hold => "interface is not blocked".into(),
        plan::Op::Release(_) => "interface is blocked".into(),
        plan::Op::SetUp { .. } => "interface is down or has no alias".into(),
        plan::Op::AddAddress { address, .. } => format!("address {address} is missing"),
        plan::Op::DelAddress(address) => format!("unexpected address {address}"),
        plan::Op::AddRoute(route) | plan::Op::PutRoute(_, route) => format!("route {} is missing", route.destination),
        plan::Op::DelRoute(route) => format!("unexpected route {}", route.destination),
        plan::Op::AddNamespaceRoute(route) => format!("route {route} is missing"),
        plan::Op::DelNamespaceRoute(route) => format!("unexpected route {route}"),
        plan::Op::AddRule(rule) => format!("routing rule {rule} is missing"),
        plan::Op::DelRule(rule) => format!("unexpected routing rule {rule}"),
        plan::Op::DelLink => "interface has the wrong type or settings".into(),
    }
}

/// Describes a parent interface that is administratively down.
pub(crate) fn parent_down(parent: &LinkName, hint: &str) -> Problem {
    let message = format!("parent interface {parent} is down; hint: {hint}");
    Problem::new(FindingCode::ParentDown, message)
}

/// Wraps the error from a failed repair.
pub(crate) fn repair_failed(error: impl ToString) -> Problem {
    Problem::new(FindingCode::RepairFailed, error)
}

#[cfg(test)]
mod tests {
    use plan::Op;

    #[test]
    fn same_change_on_several_links_is_named_once() {
        let ops = [Op::SetMtu(1500), Op::SetMtu(1400), Op::SetMtu(1500)];
        assert_eq!(super::changes(&ops), "MTU is not 1500, MTU is not 1400");
    }
}
