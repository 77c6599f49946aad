//! Notices that the host has lost its own address on a network like that of `trunkline setup`.
//!
//! Other parents, such as a VLAN or a second NIC, often have none on purpose.

use std::path::Path;

use engine::Outcome;
use model::view::{Finding, NetworkView, ParentView};
use model::{FindingCode, Subject, setup};

use super::Test;
use crate::diagnosis::doctor::context::{RunContext, Scope};

pub(super) const TEST: Test = Test::audit("parent address", Scope::Host, run);

fn run(cx: &RunContext<'_>, _: &str) -> Outcome {
    let mut lans = Vec::from_iter(cx.networks());
    lans.retain(|network| network.settings.dhcp && network.settings.mdns);
    if lans.is_empty() {
        return Outcome::NotApplicable;
    }
    // The host's audit reports a kernel that cannot be read.
    let Ok(parents) = cx.app.engine.parents() else { return Outcome::NotApplicable };

    lans.retain(|network| has_lost_address(cx, network, &parents));
    lans.sort_by_key(|network| &network.parent);
    lans.dedup_by_key(|network| &network.parent);
    Outcome::Audited(lans.into_iter().map(|network| finding(cx, network)).collect())
}

fn has_lost_address(cx: &RunContext<'_>, network: &NetworkView, parents: &[ParentView]) -> bool {
    let Some(parent) = parents.iter().find(|parent| parent.name == network.parent) else { return false };
    if !parent.carrier || parent.subnets.iter().any(|subnet| subnet.addr().is_ipv4()) {
        return false;
    }

    // The address may have moved to a bridge, or to another NIC on the same LAN. Only exposed services need it to be on
    // the parent itself.
    let mut subnets = parents.iter().flat_map(|other| &other.subnets).filter(|subnet| subnet.addr().is_ipv4());
    if subnets.any(|subnet| network.subnets.iter().any(|used| used.subnet.prefix == *subnet)) {
        return cx.local_endpoints().any(|endpoint| endpoint.exposed.is_some() && endpoint.network_id == network.id);
    }

    // An interface is selected automatically because of the host's own route through it.
    let is_auto = network.options.get("parent").is_some_and(|parent| parent == "auto");
    if parents.iter().flat_map(|other| &other.gateways).any(|gateway| gateway.is_ipv4()) {
        return is_auto && !network.endpoints.is_empty();
    }
    is_auto || network.labels.contains_key(setup::DOCKER_HOST_LABEL)
}

fn finding(cx: &RunContext<'_>, network: &NetworkView) -> Finding {
    let parent = &network.parent;
    let users = Vec::from_iter(cx.networks().iter().filter(|other| other.parent == *parent));
    let names = Vec::from_iter(users.iter().map(|user| user.name.as_str())).join(" and ");
    let mut exposed = cx.local_endpoints().filter(|endpoint| endpoint.exposed.is_some());
    let has_exposed = exposed.any(|endpoint| users.iter().any(|user| user.id == endpoint.network_id));

    let restore = if Path::new("/run/NetworkManager/devices").exists() {
        format!("run `nmcli device connect {parent}`")
    } else if Path::new("/run/systemd/netif/state").exists() {
        format!("run `networkctl reconfigure {parent}`")
    } else {
        "apply the host's network configuration again".into()
    };
    // An exposed address stays on the parent when its container stops.
    let undo = if has_exposed { "run `trunkline expose --undo --all` and " } else { "" };
    let mut message = format!(
        "this host has lost its IPv4 address on {parent}; hint: {restore}; if you are moving {parent} into a bridge or \
         bond, reboot, or first {undo}stop the containers on {names}"
    );
    if let Some(advice) = cx.diagnosis().replacement_advice(parent) {
        message = format!("{message}; {advice}");
    }
    // The whole host depends on this interface, not only the network.
    Finding::new(FindingCode::ParentAddressLost, Subject::Link, parent, message)
}
