//! Reports a host that is cut off from the others, and a store that is unwritable, filling up or incomplete.

use model::view::Finding;
use model::{FindingCode, HostId, Subject};

use crate::context::Context;
use crate::interfaces::links;
use crate::registry::in_use;

/// Length of history at which a warning is due. Trunkline fills a quarter of etcd's default quota with this many.
const MAX_REVISIONS: u64 = 400_000;

/// Reports an embedded store whose file could not be opened again after a failed write.
pub(super) fn check_writable(cx: &Context) -> Option<Finding> {
    let health = cx.raw_local.health();
    let problem = format!(
        "the store cannot be written, so containers cannot start: {}; hint: make the disk writable, and the daemon \
         continues by itself; if the file is damaged or missing, restart the daemon to recover it",
        health.error?
    );
    Some(Finding::new(FindingCode::StoreUnwritable, Subject::Store, health.endpoint, problem))
}

/// Reports a store that responds, but has refused a write, unless the audit has `found` an outage already.
pub(super) fn check_refusal(cx: &Context, found: &[Finding]) -> Option<Finding> {
    let outages = [FindingCode::StoreAccessDenied, FindingCode::StoreUnreachable];
    if found.iter().any(|finding| outages.contains(&finding.code)) {
        return None;
    }
    Some(cx.records.refusal()?.finding(&cx.config.store_name, ""))
}

/// Queries the store's servers. A full store starts an outage, which the other checks report.
pub(super) fn check_space(cx: &Context) -> Option<Finding> {
    match has_long_history(cx) {
        Ok(true) => {}
        Ok(false) => return None,
        Err(error) => {
            cx.records.report_failure(&error);
            return None;
        }
    }

    let problem = format!(
        "etcd has more than {MAX_REVISIONS} revisions of history and will eventually fill up; hint: start etcd \
         with --auto-compaction-retention=1h"
    );
    Some(Finding::new(FindingCode::StoreNotCompacted, Subject::Store, &cx.config.store_name, problem))
}

/// Returns whether the store retains too many revisions. Fails if it is already full.
fn has_long_history(cx: &Context) -> Result<bool, store::Error> {
    let Some(servers) = cx.store.maintenance() else { return Ok(false) };
    if cx.records.outage().is_some() {
        return Ok(false);
    }

    servers.check_space()?;
    servers.retains(MAX_REVISIONS)
}

/// Reports the hosts that have not rewritten their records since the store was restored.
pub(super) fn check_late_hosts(cx: &Context) -> Vec<Finding> {
    cx.records.late_hosts().iter().map(|id| late_host_finding(cx, id)).collect()
}

fn late_host_finding(cx: &Context, id: &HostId) -> Finding {
    let name = in_use::host_name(&cx.registry.lock(), id).unwrap_or_else(|| id.short().into());
    let problem = format!(
        "host has not rewritten its records since the store was restored, so its containers may have IP addresses \
         that appear free; hint: connect its daemon to the store, or run `trunkline cluster remove --force {}` if \
         the host is permanently gone",
        id.short()
    );
    Finding::new(FindingCode::HostNotResynced, Subject::Host, name, problem)
}

/// Reports that this host's underlay address is missing, or that its interface is down or has no carrier.
pub(super) fn disconnected(cx: &Context) -> Option<Finding> {
    let local = cx.this_host.address().local.filter(|local| !local.is_loopback())?;
    let addresses = cx.kernel.host_addresses(None).ok()?;
    let Some(address) = addresses.iter().find(|own| own.address.addr() == local) else {
        // A remembered MTU shows that the address was assigned before.
        cx.config.last_underlay_mtu?;
        let hint = "bring up its interface, or choose another address with the daemon's --advertise setting";
        let problem = format!("{local} is on no interface, so this host cannot reach other hosts; hint: {hint}");
        return Some(Finding::new(FindingCode::UnderlayDown, Subject::Host, &cx.this_host.name, problem));
    };

    let link = cx.kernel.host_link_by_index(address.link).ok()??;
    let name = &link.name;
    let (state, hint) = if !link.up {
        ("is down", links::bring_up_hint(cx, &link))
    } else if !link.carrier {
        ("has no carrier", "check the cable and the switch port".to_owned())
    } else {
        return None;
    };
    let problem = format!("interface {name} {state}, so this host cannot reach other hosts; hint: {hint}");
    Some(Finding::new(FindingCode::UnderlayDown, Subject::Link, name, problem))
}
