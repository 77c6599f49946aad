//! Describes why the shared store cannot be used.

use std::fmt;

use model::view::{Finding, StoreState};
use model::{ErrorCode, FindingCode, Subject, Timestamp};

/// The kind of an [`Outage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The store does not respond.
    Unreachable,
    /// The store has reached its space quota.
    Full,
    /// The store was restored, and the hosts are rewriting their records.
    Recovering,
    /// A restored copy has replaced the store.
    Stale,
}

/// A period in which the shared store cannot be used. It displays as the detailed reason.
///
/// Hosts behave the same way for every cause: traffic continues, detaches are queued, and attaches can only reuse
/// addresses that this host still holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    pub(crate) cause: Cause,
    pub(crate) reason: String,
}

impl Outage {
    pub(crate) fn new(cause: Cause, reason: impl ToString) -> Self {
        Self { cause, reason: reason.to_string() }
    }

    /// Returns the outage that `error` indicates, or `None` if the store is usable despite the error.
    pub(crate) fn of(error: &store::Error) -> Option<Self> {
        match error {
            store::Error::Unavailable { .. } | store::Error::Unknown { .. } | store::Error::Format(_) => {
                Some(Self::new(Cause::Unreachable, error))
            }
            store::Error::Full { .. } => Some(Self::new(Cause::Full, format!("it must be compacted ({error})"))),
            _ => None,
        }
    }

    /// Returns whether the store responds, but refuses this host's credentials.
    pub(crate) fn is_refusal(&self) -> bool {
        self.cause == Cause::Unreachable && store::is_refusal(&self.reason)
    }

    /// Returns the words that complete "the store is".
    pub(crate) fn state(&self) -> &'static str {
        match self.cause {
            Cause::Unreachable if self.is_refusal() => "refusing this host's credentials",
            Cause::Unreachable => "unreachable",
            Cause::Full => "full",
            Cause::Recovering => "recovering from a restore",
            Cause::Stale => "stale",
        }
    }

    pub(crate) fn hint(&self) -> &'static str {
        match self.cause {
            Cause::Unreachable if self.is_refusal() && self.suggests_wrong_clock() => {
                "renew this host's certificate, or check the clocks of the store's hosts"
            }
            Cause::Unreachable if self.is_refusal() => {
                "check this host's token, password or certificate, which must allow writing Trunkline's keys and, in \
                 Consul, sessions"
            }
            Cause::Unreachable => "try again when the store is available",
            Cause::Full => {
                "find etcd's revision with `etcdctl endpoint status -w fields`, run `etcdctl compact --physical \
                 REVISION`, `etcdctl defrag --cluster` and `etcdctl alarm disarm`, and start etcd with \
                 --auto-compaction-retention=1h from now on"
            }
            Cause::Recovering => "try again in 30 seconds",
            Cause::Stale => {
                "stop this store's servers and connect this host to the current store; if that one is permanently \
                 gone, run `trunkline store promote`"
            }
        }
    }

    pub(crate) fn error_code(&self) -> ErrorCode {
        match self.cause {
            Cause::Unreachable => ErrorCode::StoreUnreachable,
            Cause::Full => ErrorCode::StoreFull,
            Cause::Recovering => ErrorCode::StoreRecovering,
            Cause::Stale => ErrorCode::StoreStale,
        }
    }

    /// Returns whether either side found a certificate to be expired or not valid yet, as rustls words it. The HTTP/2
    /// library passes a TLS alert on only as text.
    fn suggests_wrong_clock(&self) -> bool {
        ["CertificateExpired", "certificate expired", "not valid yet"].iter().any(|words| self.reason.contains(words))
    }

    /// Builds the finding for the store called `store`. `consequence` follows the state, and may be empty.
    pub(crate) fn finding(&self, store: &str, consequence: &str) -> Finding {
        let code = match self.cause {
            Cause::Unreachable if self.is_refusal() => FindingCode::StoreAccessDenied,
            Cause::Unreachable => FindingCode::StoreUnreachable,
            Cause::Full => FindingCode::StoreFull,
            Cause::Recovering => FindingCode::StoreRecovering,
            Cause::Stale => FindingCode::StoreStale,
        };

        let problem = format!("store is {}{consequence}: {self}", self.state());
        let message = if self.cause != Cause::Unreachable || self.is_refusal() {
            format!("{problem}; hint: {}", self.hint())
        } else if self.suggests_wrong_clock() {
            format!("{problem}; hint: check the clocks of this host and of the store's hosts")
        } else {
            // The reason has its own hint if there is a specific one.
            problem
        };
        Finding::new(code, Subject::Store, store, message)
    }

    pub(crate) fn into_state(self, since: Timestamp) -> StoreState {
        let reason = self.reason;
        match self.cause {
            Cause::Unreachable => StoreState::Unreachable { since, reason },
            Cause::Full => StoreState::Full { since, reason },
            Cause::Recovering => StoreState::Recovering { since, reason },
            Cause::Stale => StoreState::Stale { since, reason },
        }
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.reason)
    }
}
