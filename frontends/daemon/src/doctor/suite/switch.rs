//! Tests that the switch behind each parent interface accepts the containers' MAC addresses.

use engine::Outcome;

use super::{Test, every};
use crate::doctor::round::{Round, Scope};

pub(super) const TEST: Test =
    Test { name: "switch port", scope: Scope::Check, interval: every(20), retry: every(5), subjects, run };

fn subjects(round: &Round<'_>) -> Vec<String> {
    super::in_background(round, round.diagnosis().probed_parents())
}

fn run(round: &Round<'_>, parent: &str) -> Outcome {
    round.diagnosis().probe_switch(parent)
}
