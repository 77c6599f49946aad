//! Rotation of the cluster secret that signs messages.
//!
//! Hosts receive a new secret at different times, and must not lose each other in between:
//!
//! - A host with the new secret keeps the hosts that it had already authenticated, but accepts no new signature from a
//!   previous key. The application removes the hosts that must not stay with [`Serf::expel_outdated`].
//! - It also signs with its previous keys until no live host uses them, so the other hosts still accept its messages.

use std::time::Duration;

use crate::error::Result;
use crate::secret::Secret;
use crate::serf::{Serf, Timer};

/// Interval between checks for whether the previous keys are still needed. Long enough for old messages to die out.
const RETIRE_INTERVAL: Duration = Duration::from_secs(60);

impl Serf {
    /// Returns the cluster secret, including the previous keys during a rotation.
    pub fn secret(&self) -> Option<&Secret> {
        self.config.secret.as_ref()
    }

    /// Replaces the cluster secret. Live hosts remain members while they catch up, but their events are no longer
    /// valid. Any other host needs the new secret to join.
    ///
    /// # Errors
    /// Returns [`Error::TooLong`](crate::Error::TooLong) if the signed tags exceed the size limit.
    pub fn set_secret(&mut self, now: Duration, secret: Option<Secret>) -> Result<()> {
        if self.secret().map(Secret::current) == secret {
            return Ok(());
        }

        let secret = match (secret, self.secret()) {
            (Some(new), Some(old)) => Some(new.replacing(old)),
            (secret, _) => secret,
        };
        self.apply_secret(now, secret)?;
        self.schedule_retirement(now);
        Ok(())
    }

    fn apply_secret(&mut self, now: Duration, secret: Option<Secret>) -> Result<()> {
        let old = std::mem::replace(&mut self.config.secret, secret);
        let meta = match self.config.metadata() {
            Ok(meta) => meta,
            Err(error) => {
                self.config.secret = old;
                return Err(error);
            }
        };

        self.swim.set_secret(now, self.config.secret.clone());
        self.swim.announce(now, meta);
        self.process_pending(now);
        Ok(())
    }

    /// Removes the hosts that still use a previous key, except those for which `keep` returns `true`. They can join
    /// again only with the current key.
    pub fn expel_outdated(&mut self, now: Duration, keep: impl Fn(&str) -> bool) {
        for name in self.swim.outdated_hosts().iter().filter(|name| !keep(name)) {
            self.swim.exclude(now, name);
        }
        self.process_pending(now);
    }

    fn schedule_retirement(&mut self, now: Duration) {
        self.retire_keys_at = now + RETIRE_INTERVAL;
        self.timers.set(self.retire_keys_at, Timer::RetireKeys);
    }

    pub(crate) fn retire_keys(&mut self, now: Duration) {
        let current = self.secret().map(Secret::current);
        // A later rotation has its own timer.
        if now < self.retire_keys_at || current == self.config.secret {
            return;
        }

        if !self.swim.outdated_hosts().is_empty() {
            self.schedule_retirement(now);
            return;
        }
        if self.apply_secret(now, current).is_err() {
            self.schedule_retirement(now);
        }
    }
}
