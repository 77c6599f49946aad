//! Results of checks and cleanups, and the health of objects.

use serde::{Deserialize, Serialize};

use super::endpoint::EndpointView;
use crate::{FindingCode, Problem, Subject};

/// The result of checking a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CheckReport {
    /// The problems and warnings.
    pub findings: Vec<Finding>,
    /// Human-readable descriptions of the tests that gave a result.
    pub tested: Vec<String>,
    /// Human-readable descriptions of what could not be tested, and why.
    pub untested: Vec<String>,
    /// Human-readable descriptions of the probes that the configuration rules out, such as those that a policy forbids.
    #[serde(default)]
    pub skipped: Vec<String>,
}

/// A problem or cleanup action reported by `check`, `gc` or `status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Finding {
    /// The stable code of the problem.
    #[serde(default)]
    pub code: FindingCode,
    /// Object type.
    pub object: Subject,
    /// Object name.
    pub name: String,
    /// A human-readable description of the problem.
    pub problem: String,
    /// Advice for fixing the problem.
    pub hint: Option<String>,
}

impl Finding {
    /// Creates a finding from a one-line message that may end with a hint (see [`crate::split_hint`]).
    pub fn new(code: FindingCode, object: Subject, name: impl ToString, message: impl ToString) -> Self {
        Problem::new(code, message).into_finding(object, name)
    }

    /// Formats the finding as a one-line message: the problem, the code in brackets, and the hint.
    pub fn message(&self) -> String {
        crate::join_hint(&format!("{} [{}]", self.problem, self.code), self.hint.as_deref())
    }
}

/// The result of checking a network and, optionally, one of its endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NetworkCheck {
    /// Current state of the requested endpoint.
    pub endpoint: Option<EndpointView>,
    /// Problems found. Findings for `store`, `network`, `parent`, `pool` and `overlay` objects prevent new attachments.
    /// An `endpoint` finding means that the endpoint differs from its stored configuration.
    pub findings: Vec<Finding>,
}

/// The result of garbage-collecting a container runtime's stale endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collected {
    /// The endpoints that were detached.
    pub gone: Vec<EndpointView>,
    /// One finding for each endpoint that could not be detached.
    pub failed: Vec<Finding>,
}

/// The result of removing unused networks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Pruned {
    /// Names of the removed networks.
    pub removed: Vec<String>,
    /// One message for each network that was kept because a container runtime still uses it.
    pub kept: Vec<String>,
}

/// Whether an object is working as configured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Health {
    /// Working as configured.
    Ready,
    /// Not fully working. Recovers automatically once the cause is resolved.
    Degraded {
        /// The stable code of the problem.
        #[serde(default)]
        code: FindingCode,
        /// A human-readable description of the problem.
        reason: String,
        /// Advice for fixing the problem.
        hint: Option<String>,
    },
}
