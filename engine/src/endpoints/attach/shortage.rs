//! Finds an address for a request that got none, in increasingly drastic steps.

use std::collections::BTreeSet;
use std::time::Instant;

use ledger::{Reach, Recall};
use model::{AddressRange, ErrorCode, HostId, Network};

use crate::Error;
use crate::addresses::recall;
use crate::context::Context;
use crate::managers::set::Managers;

/// Maximum number of retries after store outages. A store that rejects every write looks like a series of short ones.
const MAX_OUTAGE_RETRIES: u32 = 4;
/// Maximum number of retries in a full pool, where concurrent requests may take the addresses that this one frees.
const MAX_ROUNDS: u32 = 64;

/// The remedies that one request has tried. Runtimes do not retry a failed start, so a request goes through all
/// remedies before it fails.
pub(crate) struct Shortage {
    started: Instant,
    outages: u32,
    rounds: u32,
    silent: BTreeSet<HostId>,
    /// Whether the store has stayed away, so that only this host's addresses remain.
    has_given_up: bool,
    /// Whether no host has a free or expendable address.
    is_full: bool,
}

impl Shortage {
    pub(crate) fn new() -> Self {
        Self {
            started: Instant::now(),
            outages: 0,
            rounds: 0,
            silent: BTreeSet::new(),
            has_given_up: false,
            is_full: false,
        }
    }

    /// Returns how far an attempt may go.
    pub(crate) fn reach(&self, is_offline: bool) -> Reach {
        let may_displace = if is_offline { self.has_given_up } else { self.is_full };
        Reach { is_offline, spares_removed: !self.is_full, may_displace }
    }

    /// Returns `Ok` if the request on `network` that failed with `error` should be repeated.
    pub(crate) fn relieve(
        &mut self,
        cx: &Context,
        managers: &Managers,
        network: &str,
        mut error: Error,
    ) -> Result<(), Error> {
        let Ok(network) = cx.registry.lock().network(network).cloned() else { return Err(error) };
        if let Some(ranges) = error.exhausted_ranges() {
            match self.make_room(cx, managers, &network, ranges) {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(failure) => error = failure,
            }
        }

        if error.is_store_outage() && self.outlast_outage(cx, &network, &error) {
            return Ok(());
        }
        Err(cx.records.map_store_error(network.name.as_str(), error))
    }

    /// Waits for the store if the outage is likely to be short, and then falls back on the addresses that are held.
    fn outlast_outage(&mut self, cx: &Context, network: &Network, error: &Error) -> bool {
        self.outages += 1;
        if self.outages <= MAX_OUTAGE_RETRIES && cx.records.await_store(self.started) {
            return true;
        }
        if self.has_given_up {
            // If the store had returned briefly, the last attempt relied on it instead of on the held addresses.
            return matches!(error, Error::Store { .. }) && self.outages <= MAX_OUTAGE_RETRIES;
        }

        self.has_given_up = true;
        cx.registry.lock().ledger().unattached(&network.id).any(|slot| slot.is_held)
    }

    fn make_room(
        &mut self,
        cx: &Context,
        managers: &Managers,
        network: &Network,
        ranges: &[AddressRange],
    ) -> Result<bool, Error> {
        self.rounds += 1;
        if self.rounds == 1 {
            managers.probe.free_abandoned(cx, network.id.as_str());
            return Ok(true);
        }
        if self.rounds > MAX_ROUNDS {
            return Ok(false);
        }
        if !self.is_full {
            self.is_full = !recall::recall_any(cx, network, ranges, Recall::IfExpendable, &mut self.silent)?;
            return Ok(true);
        }
        if recall::recall_any(cx, network, ranges, Recall::IfUnused, &mut self.silent)? {
            return Ok(true);
        }

        let Some(host) = self.silent.first() else { return Ok(false) };
        let problem = "all IP addresses are in use or reserved for stopped containers";
        Err(recall::silence_error(cx, network, ErrorCode::PoolExhausted, problem, host))
    }
}
