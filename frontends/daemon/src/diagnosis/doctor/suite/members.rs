//! Asks the members of a managed cluster for the state of their etcd.

use engine::Outcome;

use super::{Test, every};
use crate::diagnosis::doctor::round::{Round, Scope};

pub(super) const TEST: Test =
    Test { name: "members", scope: Scope::Store, interval: every(10), retry: every(10), subjects, run };

fn subjects(round: &Round<'_>) -> Vec<String> {
    if round.is_background() && !round.diagnosis().doubts_members() { Vec::new() } else { vec![String::new()] }
}

fn run(round: &Round<'_>, _: &str) -> Outcome {
    Outcome::Audited(round.diagnosis().audit_members())
}
