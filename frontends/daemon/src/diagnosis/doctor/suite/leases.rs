//! Watches the gateway of each DHCP network, whose silence or return makes the containers confirm their leases.

use engine::Outcome;

use super::{Test, every};
use crate::diagnosis::doctor::context::{RunContext, Scope};

pub(super) const TEST: Test =
    Test { name: "leases", scope: Scope::Check, interval: every(10), retry: None, subjects, run };

fn subjects(cx: &RunContext<'_>) -> Vec<String> {
    super::in_background(cx, cx.diagnosis().leased_networks())
}

fn run(cx: &RunContext<'_>, network: &str) -> Outcome {
    match cx.diagnosis().probe_leased_gateway(network) {
        Some(true) => Outcome::Passed,
        Some(false) => Outcome::Unknown("some gateways ignore address probes".into()),
        None => Outcome::NotApplicable,
    }
}
