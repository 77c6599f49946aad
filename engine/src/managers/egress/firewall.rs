//! Verifies the egress firewall rules and restores those that another program removed.

use crate::Error;
use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::host::addresses::needed_addresses;
use crate::managers::egress::EgressManager;
use crate::managers::egress::bridge::{egress_prefixes, is_egress_needed, reconcile_egress};
use kernel::EgressStatus;
use model::view::Finding;
use model::{FindingCode, LinkName};

/// How often in a row rules that somebody takes away are put back before the audit's turn.
const TRIES: u32 = 5;

/// Whom this host needs and does not reach any more since the bridge has their addresses.
fn hidden_by_gateway(manager: &EgressManager, cx: &Context) -> Vec<String> {
    if !is_egress_needed(cx) {
        return Vec::new();
    }
    let own = egress_prefixes(manager);
    let hidden = needed_addresses(cx).into_iter().filter(|a| own.iter().any(|prefix| prefix.contains(a)));
    let problem = |address| {
        format!(
            "the egress subnet contains {address}, which this host needs to reach; hint: remove the containers \
             that use egress so that the daemon chooses a new subnet from --egress-pool"
        )
    };
    hidden.map(problem).collect()
}

/// What the way out lacks, and whose rules are in its way; none: nobody needs it.
fn look_at_way_out(manager: &EgressManager, cx: &Context) -> Result<Option<EgressStatus>, Error> {
    if !is_egress_needed(cx) {
        return Ok(None);
    }
    let rules = manager.firewall.lock().rules.clone();
    let Some(rules) = rules else { return Ok(None) };
    let bridge: LinkName = plan::overlay::GATEWAY_BRIDGE.parse()?;
    let seen = cx.kernel.inspect_egress(&bridge, &rules);
    let seen = seen.map_err(Error::kernel("read the egress rules for", &bridge))?;
    let mut look = manager.firewall.lock();
    for reason in seen.blocked.iter().filter(|reason| !look.refused.contains(reason)) {
        tracing::warn!(reason, "host firewall may be blocking overlay egress");
    }
    look.refused.clone_from(&seen.blocked);
    Ok(Some(seen))
}

/// The host's rules or links were changed: what others flushed with theirs comes back, and new links count.
pub(super) fn rules_changed(manager: &EgressManager, cx: &Context) {
    let look = || match look_at_way_out(manager, cx) {
        Ok(seen) => seen.map(|seen| seen.missing).unwrap_or_default(),
        Err(error) => {
            tracing::warn!(%error, "failed to verify egress rules");
            Vec::new()
        }
    };
    let missing = look();
    // Putting them back is a change, too. What doesn't stay is left to the audit.
    if missing.is_empty() || manager.firewall.lock().tries >= TRIES {
        manager.firewall.lock().tries = 0;
        return;
    }
    tracing::info!(rules = missing.join(", "), "restoring missing egress rules");
    reconcile_egress(manager, cx);
    let stays = look().is_empty();
    let mut way_out = manager.firewall.lock();
    way_out.tries = if stays { 0 } else { way_out.tries + 1 };
}

/// What `check` finds wrong with the host's rules.
pub(super) fn check_way_out(manager: &EgressManager, cx: &Context) -> Result<Vec<Finding>, Error> {
    let seen = look_at_way_out(manager, cx)?.unwrap_or_default();
    let missing = seen.missing.iter().map(|rule| format!("missing {rule}; hint: {AUTO_REPAIR_HINT}"));
    let mut findings: Vec<_> = missing.map(egress_finding(FindingCode::EgressRuleMissing)).collect();
    findings.extend(seen.blocked.into_iter().map(egress_finding(FindingCode::EgressBlocked)));
    findings.extend(hidden_by_gateway(manager, cx).into_iter().map(egress_finding(FindingCode::EgressSubnetConflict)));
    Ok(findings)
}

fn egress_finding(code: FindingCode) -> impl Fn(String) -> Finding {
    move |message| Finding::new(code, "egress", plan::overlay::GATEWAY_BRIDGE, message)
}
