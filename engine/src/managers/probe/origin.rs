//! Remembers whether this host is a copy of another one.
//!
//! An answer with a container's MAC address suggests that two hosts have the same records, but not which of them came
//! first. Their NICs tell them apart: a host that has none of the NICs with which its records were made is the copy.
//! Other NICs alone prove nothing, because a disk that has moved to a new machine has them too.
//!
//! A host therefore counts as a copy only once it has other NICs, and has refused to start a container whose twin kept
//! answering. It remembers that until the user resets it, runs `trunkline gc` or turns the probes off. Otherwise it
//! would take over the addresses of the original whenever that reboots.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use model::MacAddr;
use plan::ObservedKind;
use serde::{Deserialize, Serialize};
use store::Txn;

use crate::context::Context;
use crate::managers::probe::ProbeManager;
use crate::managers::probe::duplicates::DuplicateMac;
use crate::{Error, schema};

const KEY: &str = "hardware/";
/// How long a daemon must run on other NICs without meeting a twin, before those count as its own.
const SETTLING_TIME: Duration = Duration::from_hours(24);

/// The record in the local store.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    nics: BTreeSet<MacAddr>,
    refusals: Vec<DuplicateMac>,
}

#[derive(Debug, Default)]
pub(super) struct Origin {
    /// The MAC addresses of the NICs that this host's records belong with.
    nics: BTreeSet<MacAddr>,
    /// When this daemon found that the host has none of `nics`.
    elsewhere_since: Option<Instant>,
    /// The containers that were not started on other NICs, because another machine had their MAC address.
    pub(super) refusals: BTreeMap<MacAddr, DuplicateMac>,
}

impl Origin {
    /// Saves the record. If that fails, as on a full disk, only a restart of the daemon loses it.
    fn save(&self, cx: &Context) {
        let record = Record { nics: self.nics.clone(), refusals: self.refusals.values().cloned().collect() };
        if let Err(error) = cx.local.commit(Txn::new().put(KEY, schema::json(&record))) {
            tracing::warn!(%error, "failed to record this host's hardware");
        }
    }

    /// Ends the time on other hardware if one of the recorded NICs is present. The refusals from that time must not
    /// count after a later move.
    fn look_for_own_nics(&mut self, cx: &Context) {
        if self.elsewhere_since.is_none() || self.nics.is_disjoint(&present_nics(cx)) {
            return;
        }
        self.elsewhere_since = None;
        if !self.refusals.is_empty() {
            self.refusals.clear();
            self.save(cx);
        }
    }
}

impl ProbeManager {
    /// Loads the record, or creates it if there is no valid one.
    pub(super) fn load_origin(&self, cx: &Context) -> Result<(), Error> {
        let entry = cx.local.get(KEY).map_err(Error::store("read", KEY))?;
        let record: Record = entry.and_then(|entry| schema::read(KEY, &entry.value).ok()).unwrap_or_default();

        let mut origin = self.origin.lock();
        origin.refusals = record.refusals.into_iter().map(|duplicate| (duplicate.mac, duplicate)).collect();
        origin.nics = record.nics;
        if origin.nics.is_empty() {
            origin.nics = present_nics(cx);
            if !origin.nics.is_empty() {
                origin.save(cx);
            }
        } else {
            origin.elsewhere_since = Some(Instant::now());
            origin.look_for_own_nics(cx);
        }
        Ok(())
    }

    /// Returns whether the host has none of its recorded NICs. One of them may have appeared late, as USB adapters do.
    pub(crate) fn is_on_other_hardware(&self, cx: &Context) -> bool {
        let mut origin = self.origin.lock();
        origin.look_for_own_nics(cx);
        origin.elsewhere_since.is_some()
    }

    /// Records that a container was not started, because this host is on other hardware and has met its twin.
    pub(crate) fn record_refusal(&self, cx: &Context, duplicate: DuplicateMac) {
        let mut origin = self.origin.lock();
        if origin.refusals.get(&duplicate.mac) != Some(&duplicate) {
            origin.refusals.insert(duplicate.mac, duplicate);
            origin.save(cx);
        }
    }

    /// Returns the IP address at which a twin has kept the container with the MAC address `mac` from starting.
    pub(crate) fn refused_address(&self, mac: MacAddr) -> Option<IpAddr> {
        Some(self.origin.lock().refusals.get(&mac)?.address)
    }

    /// Returns a refusal that shows this host to be the copy of another one, which need not be running now.
    pub(crate) fn proof_of_copy(&self, cx: &Context) -> Option<DuplicateMac> {
        if !self.is_on_other_hardware(cx) {
            return None;
        }
        let refusals = self.origin.lock().refusals.clone();
        let registry = cx.registry.lock();
        // A user who turns the probes off has said that the answers on that LAN mean nothing.
        let counts =
            |refusal: &DuplicateMac| registry.networks.get(&refusal.network).is_none_or(|it| it.settings.probe);
        refusals.into_values().find(counts)
    }

    /// Accepts the present NICs as this host's own, if no twin has appeared for a day. If the user has asked for it, it
    /// is enough that no twin answers now. Returns whether a copy thereby takes the place of its original.
    pub(crate) fn settle(&self, cx: &Context, is_requested: bool, dry_run: bool) -> bool {
        if !self.is_on_other_hardware(cx) {
            return false;
        }

        let was_copy = self.proof_of_copy(cx).is_some();
        let is_due = self.origin.lock().elsewhere_since.is_some_and(|since| since.elapsed() >= SETTLING_TIME);
        let may_settle = if was_copy { is_requested && self.confirm_duplicates(cx).is_empty() } else { is_due };
        if may_settle && !dry_run {
            let mut origin = self.origin.lock();
            *origin = Origin { nics: present_nics(cx), ..Origin::default() };
            origin.save(cx);
        }
        may_settle && was_copy
    }
}

/// Returns the MAC addresses of the host's NICs, which are veth interfaces in a system container. Other virtual
/// interfaces can derive theirs from the machine ID or the host ID, which a copy has too.
fn present_nics(cx: &Context) -> BTreeSet<MacAddr> {
    let mut links = cx.kernel.host_links().unwrap_or_default();
    links.retain(|link| matches!(link.kind, ObservedKind::Physical | ObservedKind::Veth) && link.group == 0);
    links.iter().filter_map(|link| link.mac).collect()
}
