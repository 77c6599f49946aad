//! Decides whether a host is alive. Forwarding, DNS and all views use this one result. See `design/liveness.md`.

/// What this host concludes about another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// The host is registered, and nothing suggests that it is down.
    Alive,
    /// Its daemon has lost its lease, but its containers may be running.
    Disconnected,
    /// It does not respond, but the store has yet to confirm its failure. DNS prefers the endpoints of other hosts.
    Silent,
    /// It is down. DNS avoids its endpoints, traffic is not forwarded to them, and their addresses can fail over.
    Failed,
}

/// What a host's lease in the shared store proves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lease {
    /// The host's daemon renews it.
    Held,
    /// It existed when the store was last read, but the store cannot vouch for it now.
    Unverified,
    /// It is gone, but the host may not have had the chance to register again.
    Missing,
    /// It has been gone for a full lease period during which the store was reachable.
    Expired,
}

impl Liveness {
    /// Returns the state that follows this one. `responds` is the result of a new probe, if there is one.
    ///
    /// A fault of the control plane must not interrupt traffic, so only the store and a probe together fail a host.
    pub(crate) fn judge(self, lease: Lease, responds: Option<bool>) -> Self {
        match (lease, responds) {
            (Lease::Held, _) | (Lease::Unverified, Some(true)) => Self::Alive,
            (_, Some(true)) => Self::Disconnected,
            (Lease::Expired, Some(false)) => Self::Failed,
            (_, Some(false)) if self != Self::Failed => Self::Silent,
            (Lease::Missing | Lease::Expired, None) if self == Self::Alive => Self::Disconnected,
            _ => self,
        }
    }

    /// Returns whether the host did not respond to its latest probe.
    pub(crate) fn is_down(self) -> bool {
        matches!(self, Self::Silent | Self::Failed)
    }
}

#[cfg(test)]
mod tests {
    use super::Liveness::{Alive, Disconnected, Failed, Silent};
    use super::*;

    #[test]
    fn host_fails_only_with_an_expired_lease_and_an_unanswered_probe() {
        for (before, lease, responds, after) in [
            (Failed, Lease::Held, Some(false), Alive),
            (Alive, Lease::Unverified, None, Alive),
            (Alive, Lease::Unverified, Some(false), Silent),
            (Silent, Lease::Unverified, None, Silent),
            (Silent, Lease::Unverified, Some(true), Alive),
            (Alive, Lease::Missing, None, Disconnected),
            (Disconnected, Lease::Missing, Some(false), Silent),
            (Silent, Lease::Expired, None, Silent),
            (Silent, Lease::Expired, Some(false), Failed),
            (Failed, Lease::Missing, Some(false), Failed),
            (Failed, Lease::Expired, Some(true), Disconnected),
        ] {
            assert_eq!(before.judge(lease, responds), after, "{before:?} {lease:?} {responds:?}");
        }
    }
}
