//! Reports that a runtime could not be queried, wherever its response might have changed the result.

use crate::observer::Silence;
use crate::{Cause, Error, Step};

/// A runtime that could not be asked for its containers.
#[derive(Debug, Clone)]
pub(crate) struct UnknownRuntime {
    pub(crate) silence: Silence,
    /// The name of its host.
    pub(crate) host: String,
}

impl UnknownRuntime {
    pub(crate) fn is_slow(&self) -> bool {
        matches!(self.silence, Silence::Slow(_))
    }

    pub(crate) fn problem(&self) -> String {
        format!("On {}, {}", self.host, self.silence.problem())
    }

    pub(crate) fn fix(&self) -> String {
        format!("On {}, {}", self.host, self.silence.hint())
    }

    pub(crate) fn caveat(&self) -> String {
        format!("{}. To include them, {}", self.problem(), self.silence.hint())
    }

    /// Returns the error for a source `name` that may be one of the runtime's containers.
    pub(crate) fn error(&self, name: &str) -> Error {
        Error::RuntimeSilent(format!("failed to look up source {name:?} on {}: {}", self.host, self.silence.message()))
    }

    /// Corrects a failed `step` whose advice assumes that the runtime has no such container.
    pub(crate) fn qualify(&self, step: Step) -> Step {
        let may_be_a_container = match step.cause {
            Some(Cause::DnsNameNotFound) => true,
            Some(Cause::NotListening | Cause::ContainerStopped) => step.place.container.is_none(),
            _ => false,
        };
        if !may_be_a_container {
            return step;
        }

        if self.is_slow() {
            return step.note(self.problem()).with_fix(self.fix());
        }
        // Many hosts have an unused runtime whose socket is off, so the step's own advice is still the likeliest.
        step.note(self.caveat())
    }
}
