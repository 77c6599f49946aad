//! Verifies the egress firewall rules and restores those that another program removed.

use crate::Error;
use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::host::addresses::needed_addresses;
use crate::managers::egress::EgressManager;
use crate::managers::egress::bridge::{is_egress_needed, lock_egress_bridge};
use kernel::EgressStatus;
use model::view::Finding;
use model::{FindingCode, LinkName};

/// Maximum consecutive attempts to restore deleted rules before leaving them to the next audit.
const MAX_RESTORE_ATTEMPTS: u32 = 5;

impl EgressManager {
    /// Returns a message for each address that the host needs to reach but the egress subnet shadows.
    fn subnet_conflicts(&self, cx: &Context) -> Vec<String> {
        if !is_egress_needed(cx) {
            return Vec::new();
        }
        let prefixes = self.prefixes();
        let hidden = needed_addresses(cx).into_iter().filter(|a| prefixes.iter().any(|prefix| prefix.contains(a)));
        let problem = |address| {
            format!(
                "the egress subnet contains {address}, which this host needs to reach; hint: remove the containers \
                 that use egress so that the daemon chooses a new subnet from --egress-pool"
            )
        };
        hidden.map(problem).collect()
    }

    /// Checks the firewall for missing egress rules and blocking third-party rules. Returns `None` if egress is unused.
    fn inspect_firewall(&self, cx: &Context) -> Result<Option<EgressStatus>, Error> {
        if !is_egress_needed(cx) {
            return Ok(None);
        }
        // Without the lock, an update in progress would look like a change by another program.
        let _guard = lock_egress_bridge(cx);
        let rules = self.firewall.lock().rules.clone();
        let Some(rules) = rules else { return Ok(None) };
        let bridge: LinkName = plan::overlay::GATEWAY_BRIDGE.parse()?;
        let observed = cx.kernel.inspect_egress(&bridge, &rules);
        let observed = observed.map_err(Error::kernel("read the egress rules for", &bridge))?;
        let mut firewall = self.firewall.lock();
        for reason in observed.blocked.iter().filter(|reason| !firewall.blocking_rules.contains(reason)) {
            tracing::warn!(reason, "host firewall may be blocking overlay egress");
        }
        firewall.blocking_rules.clone_from(&observed.blocked);
        Ok(Some(observed))
    }

    /// Restores missing egress rules after the host's firewall or interfaces changed.
    pub(super) fn restore_missing_rules(&self, cx: &Context) {
        let missing_rules = || match self.inspect_firewall(cx) {
            Ok(observed) => observed.map(|observed| observed.missing).unwrap_or_default(),
            Err(error) => {
                tracing::warn!(%error, "failed to verify egress rules");
                Vec::new()
            }
        };
        let missing = missing_rules();
        // Restoring rules triggers another notification, so limit the attempts to avoid an endless loop.
        if missing.is_empty() || self.firewall.lock().restore_attempts >= MAX_RESTORE_ATTEMPTS {
            self.firewall.lock().restore_attempts = 0;
            return;
        }
        tracing::info!(rules = missing.join(", "), "adding missing egress rules");
        self.reconcile_bridge(cx);
        let restored = missing_rules().is_empty();
        let mut firewall = self.firewall.lock();
        firewall.restore_attempts = if restored { 0 } else { firewall.restore_attempts + 1 };
    }

    /// Reports missing egress rules, blocking third-party rules and subnet conflicts.
    pub(super) fn check_firewall(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        let observed = self.inspect_firewall(cx)?.unwrap_or_default();
        let missing = observed.missing.iter().map(|rule| format!("missing {rule}; hint: {AUTO_REPAIR_HINT}"));
        let mut findings: Vec<_> = missing.map(egress_finding(FindingCode::EgressRuleMissing)).collect();
        findings.extend(observed.blocked.into_iter().map(egress_finding(FindingCode::EgressBlocked)));
        findings.extend(self.subnet_conflicts(cx).into_iter().map(egress_finding(FindingCode::EgressSubnetConflict)));
        Ok(findings)
    }
}

fn egress_finding(code: FindingCode) -> impl Fn(String) -> Finding {
    move |message| Finding::new(code, "egress", plan::overlay::GATEWAY_BRIDGE, message)
}
