//! Looks for invalid, missing and orphaned records in the store.

use engine::{Outcome, test_names};

use super::{Test, every};
use crate::diagnosis::doctor::context::{RunContext, Scope};

pub(super) const TEST: Test = Test { retry: every(60), ..Test::audit(test_names::RECORDS, Scope::Store, run) };

fn run(cx: &RunContext<'_>, _: &str) -> Outcome {
    super::audited("store", cx.diagnosis().audit_records())
}
