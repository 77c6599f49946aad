//! Tests that the switch behind each parent interface accepts the containers' MAC addresses.

use engine::{Outcome, test_names};

use super::{Test, every};
use crate::diagnosis::doctor::context::{RunContext, Scope};
use crate::diagnosis::doctor::sender::Sender;

pub(super) const TEST: Test =
    Test { name: "switch port", scope: Scope::Check, interval: every(20), retry: every(5), subjects, run };

fn subjects(cx: &RunContext<'_>) -> Vec<String> {
    super::in_background(cx, cx.diagnosis().probed_parents())
}

fn run(cx: &RunContext<'_>, parent: &str) -> Outcome {
    let diagnosis = cx.diagnosis();
    let Some((id, gateway)) = diagnosis.gateway_of_shared_mac(parent) else { return diagnosis.probe_switch(parent) };

    // With one MAC address there is nothing to compare, and the neighbor tables show a dead router without a packet.
    let container = cx.endpoint(id.as_str()).map(|(_, endpoint)| Sender::Container(endpoint));
    if Sender::Host.misses(gateway) || container.is_some_and(|sender| sender.misses(gateway)) {
        diagnosis.suspect(test_names::GATEWAY, id.as_str());
    }
    Outcome::Skipped("the containers use the host's MAC address".into())
}
