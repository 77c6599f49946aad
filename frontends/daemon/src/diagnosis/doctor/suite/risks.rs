//! Collects the warnings about networks and containers.

use engine::Outcome;

use super::Test;
use crate::diagnosis::doctor::round::{Round, Scope};

pub(super) const TEST: Test = Test::audit("risks", Scope::Check, run);

fn run(round: &Round<'_>, _: &str) -> Outcome {
    let mut warnings = round.app.engine.warnings();
    if let Some(rules) = round.app.engine.exposed().rules()
        && let Some(inventory) = round.inventory()
    {
        warnings.extend(explain::policy_gaps(inventory, &rules));
    }
    Outcome::Audited(warnings)
}
