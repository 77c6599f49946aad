//! Builds the steps of a report.

use crate::report::{Cause, Direction, Place, Status, Step, StepKind};

impl Step {
    pub(crate) fn ok(kind: StepKind, place: Place, summary: impl Into<String>) -> Self {
        Self {
            kind,
            direction: Direction::Request,
            status: Status::Ok,
            summary: summary.into(),
            evidence: Vec::new(),
            cause: None,
            fix: None,
            defers_to_check: false,
            is_icmp_rule: false,
            place,
        }
    }

    pub(crate) fn failed(kind: StepKind, cause: Cause, place: Place, summary: impl Into<String>) -> Self {
        Self { status: Status::Failed, cause: Some(cause), ..Self::ok(kind, place, summary) }
    }

    /// Turns a step that works into a warning.
    pub(crate) fn warn(self, cause: Cause) -> Self {
        Self { status: Status::Warning, cause: Some(cause), ..self }
    }

    pub(crate) fn with_status(self, status: Status) -> Self {
        Self { status, ..self }
    }

    pub(crate) fn with_direction(self, direction: Direction) -> Self {
        Self { direction, ..self }
    }

    pub(crate) fn note(self, evidence: impl Into<String>) -> Self {
        self.notes([evidence.into()])
    }

    pub(crate) fn notes(mut self, evidence: impl IntoIterator<Item = String>) -> Self {
        self.evidence.extend(evidence);
        self
    }

    pub(crate) fn with_fix(self, fix: impl Into<String>) -> Self {
        Self { fix: Some(fix.into()), defers_to_check: false, ..self }
    }

    /// Sets a fix that relies on `trunkline check` for the diagnosis.
    pub(crate) fn defer_to_check(self, fix: impl Into<String>) -> Self {
        Self { defers_to_check: true, ..self.with_fix(fix) }
    }
}

/// Capitalizes a part of a message, such as its hint, so that it can stand alone.
pub(crate) fn sentence(clause: &str) -> String {
    let mut text = clause.to_owned();
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text
}

/// Joins values with commas.
pub(crate) fn list<T: ToString>(values: impl IntoIterator<Item = T>) -> String {
    values.into_iter().map(|value| value.to_string()).collect::<Vec<_>>().join(", ")
}
