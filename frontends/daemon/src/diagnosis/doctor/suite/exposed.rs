//! Reports the services that `trunkline expose` has failed to attach.

use engine::Outcome;

use super::Test;
use crate::diagnosis::doctor::context::{RunContext, Scope};

pub(super) const TEST: Test = Test::audit("exposed services", Scope::Host, run);

fn run(cx: &RunContext<'_>, _: &str) -> Outcome {
    match &cx.app.exposer {
        Some(exposer) => Outcome::Audited(exposer.findings()),
        None => Outcome::NotApplicable,
    }
}
