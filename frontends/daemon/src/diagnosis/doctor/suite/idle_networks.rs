//! Names the VLANs and routed networks that no probe has tested, because they have no container on this host.
//!
//! They depend on settings of the switch and the router that the host's own traffic says nothing about.

use engine::Outcome;

use super::Test;
use crate::diagnosis::doctor::context::{RunContext, Scope};
use crate::diagnosis::doctor::sender::Sender;

pub(super) const TEST: Test = Test::audit("idle networks", Scope::Check, run);

fn run(cx: &RunContext<'_>, _: &str) -> Outcome {
    let links = Sender::Host.links();
    for network in cx.networks() {
        let driver = network.settings.driver;
        let Some(parent) = links.iter().find(|link| link.name == network.parent) else { continue };
        let is_vlan_or_routed = driver.is_routed() || (parent.vlan.is_some() && !driver.is_overlay());
        if !is_vlan_or_routed || network.internal || cx.diagnosis().rests_on_dummy(&network.parent) {
            continue;
        }

        if !cx.local_endpoints().any(|endpoint| endpoint.network_id == network.id) {
            cx.coverage.lock().miss(format!("network {}", network.name), "no container on this host");
        }
    }
    Outcome::NotApplicable
}
