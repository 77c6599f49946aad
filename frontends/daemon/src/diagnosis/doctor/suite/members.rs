//! Asks the members of a managed cluster for the state of their etcd.

use engine::Outcome;

use super::{Test, every};
use crate::diagnosis::doctor::context::{RunContext, Scope};

pub(super) const TEST: Test =
    Test { name: "members", scope: Scope::Store, interval: every(10), retry: every(10), subjects, run };

fn subjects(cx: &RunContext<'_>) -> Vec<String> {
    if cx.is_background() && !cx.diagnosis().doubts_members() { Vec::new() } else { vec![String::new()] }
}

fn run(cx: &RunContext<'_>, _: &str) -> Outcome {
    Outcome::Audited(cx.diagnosis().audit_members())
}
