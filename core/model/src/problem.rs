//! A detected problem, before it is reported as a finding, a health state or an event.

use crate::view::{Finding, Health};
use crate::{FindingCode, Subject, split_hint};

/// A problem with its code and an optional hint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The stable code.
    pub code: FindingCode,
    /// A human-readable description, without the hint.
    pub reason: String,
    /// Advice for fixing the problem.
    pub hint: Option<String>,
}

impl Problem {
    /// Creates a problem from a one-line message that may end with a hint (see [`split_hint`]).
    pub fn new(code: FindingCode, message: impl ToString) -> Self {
        let message = message.to_string();
        let (reason, hint) = split_hint(&message);
        Self { code, reason: reason.to_owned(), hint }
    }

    /// Converts the problem into a finding about the given object.
    pub fn into_finding(self, object: Subject, name: impl ToString) -> Finding {
        Finding { code: self.code, object, name: name.to_string(), problem: self.reason, hint: self.hint }
    }

    /// Converts the problem into event attributes.
    pub fn into_attributes(self) -> Vec<(&'static str, String)> {
        let mut attributes = vec![("code", self.code.to_string()), ("reason", self.reason)];
        if let Some(hint) = self.hint {
            attributes.push(("hint", hint));
        }
        attributes
    }
}

impl From<Problem> for Health {
    fn from(Problem { code, reason, hint }: Problem) -> Self {
        Self::Degraded { code, reason, hint }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_include_the_hint_only_if_present() {
        let attributes = |message| Problem::new(FindingCode::ParentDown, message).into_attributes();
        let expected = [("code", "parent_down".into()), ("reason", "down".into()), ("hint", "bring it up".into())];
        assert_eq!(attributes("down; hint: bring it up"), expected);
        assert_eq!(attributes("down"), expected[..2]);
    }
}
