//! Reports the services that `trunkline expose` has failed to attach.

use engine::Outcome;

use super::Test;
use crate::diagnosis::doctor::round::{Round, Scope};

pub(super) const TEST: Test = Test::audit("exposed services", Scope::Host, run);

fn run(round: &Round<'_>, _: &str) -> Outcome {
    match &round.app.exposer {
        Some(exposer) => Outcome::Audited(exposer.findings()),
        None => Outcome::NotApplicable,
    }
}
