//! Collects the warnings about networks and containers.

use engine::Outcome;

use super::Test;
use crate::diagnosis::doctor::round::{Round, Scope};

pub(super) const TEST: Test = Test::audit("risks", Scope::Check, run);

fn run(round: &Round<'_>, _: &str) -> Outcome {
    Outcome::Audited(round.app.engine.warnings())
}
