//! Collects the warnings about networks and containers.

use engine::Outcome;

use super::Test;
use crate::diagnosis::doctor::context::{RunContext, Scope};

pub(super) const TEST: Test = Test::audit("risks", Scope::Store, run);

fn run(cx: &RunContext<'_>, _: &str) -> Outcome {
    let mut warnings = cx.app.engine.warnings();
    if let Some(rules) = cx.app.engine.exposed().rules()
        && let Some(inventory) = cx.inventory()
    {
        warnings.extend(explain::policy_gaps(inventory, &rules));
    }
    Outcome::Audited(warnings)
}
