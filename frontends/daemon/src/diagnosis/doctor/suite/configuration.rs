//! Compares this host's records with its kernel.

use engine::{Outcome, test_names};

use super::Test;
use crate::diagnosis::doctor::round::{Round, Scope};

pub(super) const TEST: Test = Test::audit(test_names::CONFIGURATION, Scope::Host, run);

fn run(round: &Round<'_>, _: &str) -> Outcome {
    super::audited("kernel", round.diagnosis().audit_host())
}
