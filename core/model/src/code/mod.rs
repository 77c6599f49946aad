//! Stable codes for errors and findings, and the convention for hints.
//!
//! Message text may change. Scripts and tests match on codes, so a code is never renamed or reused.

/// Defines an enum of codes. Each entry is `Variant = "snake_case", "Summary.", "Fix.";`.
macro_rules! codes {
    (
        $(#[$attribute:meta])*
        pub enum $name:ident { $($variant:ident = $code:literal, $summary:literal, $fix:literal;)+ }
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(serde::Serialize, serde::Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        pub enum $name {
            $(
                #[doc = $summary]
                #[serde(rename = $code)]
                $variant,
            )+
            /// The code is missing or comes from a different version of Trunkline.
            #[default]
            #[serde(rename = "unknown", other)]
            Unknown,
        }

        impl $name {
            /// All codes except `Unknown`, in documentation order.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// Returns the code as users see it.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $code,)+
                    Self::Unknown => "unknown",
                }
            }

            /// Returns a sentence that explains the code.
            pub const fn summary(self) -> &'static str {
                match self {
                    $(Self::$variant => $summary,)+
                    Self::Unknown => "The code is missing or comes from a different version of Trunkline.",
                }
            }

            /// Returns general advice for fixing the problem.
            pub const fn fix(self) -> &'static str {
                match self {
                    $(Self::$variant => $fix,)+
                    Self::Unknown => "Use the same version of the client and the daemon.",
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.pad(self.as_str())
            }
        }
    };
}

/// Works like `codes!`, but an entry can end with `, severity: Warning` and `, caused_by: [CODES, ...]`.
macro_rules! finding_codes {
    (
        $(#[$attribute:meta])*
        pub enum $name:ident {
            $(
                $variant:ident = $code:literal, $summary:literal, $fix:literal
                $(, severity: $severity:ident)? $(, caused_by: [$($causes:expr),+])?;
            )+
        }
    ) => {
        codes! {
            $(#[$attribute])*
            pub enum $name { $($variant = $code, $summary, $fix;)+ }
        }

        impl $name {
            /// Returns how certain and how serious the problem is.
            pub const fn severity(self) -> Severity {
                match self {
                    $($(Self::$variant => Severity::$severity,)?)+
                    _ => Severity::Fault,
                }
            }

            /// Returns whether `cause` explains this problem, if it concerns the same subject or one that contains it.
            pub fn is_caused_by(self, cause: Self) -> bool {
                let groups: &[&[Self]] = match self {
                    $($(Self::$variant => &[$($causes),+],)?)+
                    _ => &[],
                };
                groups.iter().any(|group| group.contains(&cause))
            }
        }
    };
}

mod error;
mod finding;

pub use error::ErrorCode;
pub use finding::FindingCode;

/// How certain and how serious a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// A remark about the configuration, which may be permanent on a healthy host. Only `check` shows it.
    Advice,
    /// Something does not work or is about to fail, but that may be intended or lie outside Trunkline. It raises no
    /// alarm, but no view may claim that all is well.
    Warning,
    /// A probe keeps failing, but that may be intended.
    Inconclusive,
    /// A proven problem.
    Fault,
}

impl FindingCode {
    /// Returns whether `check` prints the code as a warning, which does not affect its exit status.
    pub const fn is_warning(self) -> bool {
        matches!(self.severity(), Severity::Advice | Severity::Warning)
    }

    /// Returns whether the code is compatible with calling the host healthy.
    pub const fn is_advice(self) -> bool {
        matches!(self.severity(), Severity::Advice)
    }

    /// Returns whether the code describes a proven problem.
    pub const fn is_fault(self) -> bool {
        matches!(self.severity(), Severity::Fault)
    }
}

/// Separates a one-line message from the advice that follows it.
const HINT_SEPARATOR: &str = "; hint: ";

/// Splits a one-line message into the problem and the hint, if it has one.
///
/// A message that wraps another can have several hints. They are joined with semicolons.
pub fn split_hint(message: &str) -> (&str, Option<String>) {
    match message.split_once(HINT_SEPARATOR) {
        Some((problem, hints)) => (problem, Some(hints.replace(HINT_SEPARATOR, "; "))),
        None => (message, None),
    }
}

/// Joins a problem and its hint into a one-line message that [`split_hint`] can split again.
pub fn join_hint(problem: &str, hint: Option<&str>) -> String {
    match hint {
        Some(hint) => format!("{problem}{HINT_SEPARATOR}{hint}"),
        None => problem.to_owned(),
    }
}

impl ErrorCode {
    /// Inserts ` [code]` into a one-line message, before the hint. Omits an unknown code.
    pub fn annotate(self, message: &str) -> String {
        if self == Self::Unknown {
            return message.to_owned();
        }
        let (problem, hint) = split_hint(message);
        join_hint(&format!("{problem} [{self}]"), hint.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde::Deserialize;
    use serde::de::value::{Error, StrDeserializer};

    use super::*;

    #[test]
    fn split_hint_separates_and_merges_hints() {
        assert_eq!(split_hint("failed; try a hint: no"), ("failed; try a hint: no", None));
        assert_eq!(split_hint("failed; hint: retry"), ("failed", Some("retry".into())));
        assert_eq!(split_hint("failed; hint: wait; hint: retry"), ("failed", Some("wait; retry".into())));
    }

    #[test]
    fn annotate_puts_the_code_before_the_hint() {
        assert_eq!(ErrorCode::Busy.annotate("failed; hint: retry"), "failed [busy]; hint: retry");
        assert_eq!(ErrorCode::Busy.annotate("failed"), "failed [busy]");
        assert_eq!(ErrorCode::Unknown.annotate("failed"), "failed");
    }

    #[test]
    fn codes_are_unique_and_snake_case() {
        let errors: Vec<_> = ErrorCode::ALL.iter().map(|code| code.as_str()).collect();
        let findings: Vec<_> = FindingCode::ALL.iter().map(|code| code.as_str()).collect();
        for codes in [errors, findings] {
            let mut seen = BTreeSet::from(["unknown"]);
            for code in codes {
                assert!(seen.insert(code), "{code} is used twice");
                assert!(code.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_')), "{code}");
            }
        }
    }

    /// Two findings that explain each other would both be hidden, and so would a fault behind a warning.
    #[test]
    fn causes_are_faults_and_form_no_cycle() {
        let mut remaining = FindingCode::ALL.to_vec();
        while !remaining.is_empty() {
            let before = remaining.clone();
            remaining.retain(|code| before.iter().any(|cause| code.is_caused_by(*cause)));
            assert_ne!(remaining, before);
        }
        for cause in FindingCode::ALL.iter().filter(|code| !code.is_fault()) {
            assert!(!FindingCode::ALL.iter().any(|code| code.is_caused_by(*cause)), "{cause}");
        }
    }

    #[test]
    fn deserialize_accepts_known_and_future_codes() {
        let parse = |text| ErrorCode::deserialize(StrDeserializer::<Error>::new(text)).unwrap();
        for &code in ErrorCode::ALL {
            assert_eq!(parse(code.as_str()), code);
        }
        assert_eq!(parse("added_next_year"), ErrorCode::Unknown);
    }
}
