//! Compares this host's records with its kernel.

use engine::{Outcome, test_names};

use super::Test;
use crate::diagnosis::doctor::context::{RunContext, Scope};

pub(super) const TEST: Test = Test::audit(test_names::CONFIGURATION, Scope::Host, run);

fn run(cx: &RunContext<'_>, _: &str) -> Outcome {
    super::audited("kernel", cx.diagnosis().audit_host())
}
