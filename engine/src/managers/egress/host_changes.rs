//! Keeps the egress rules in line with the host's interfaces and forwarding settings, which other programs change.

use model::view::Finding;
use model::{FindingCode, Subject};

use crate::Error;
use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::interfaces::host_ip;
use crate::managers::egress::{EgressManager, bridge, endpoint_rules};

impl EgressManager {
    /// Returns a message for each address that the host needs to reach but the egress subnet shadows.
    fn subnet_conflicts(&self, cx: &Context) -> Vec<String> {
        if !bridge::is_egress_needed(cx) {
            return Vec::new();
        }

        let prefixes = self.prefixes();
        let mut conflicts = Vec::new();
        for address in host_ip::needed_addresses(cx) {
            if prefixes.iter().any(|prefix| prefix.contains(&address)) {
                conflicts.push(format!(
                    "the egress subnet contains {address}, which this host needs to reach; hint: remove the containers \
                     that use egress so that the daemon chooses a new subnet from --egress-pool"
                ));
            }
        }
        conflicts
    }

    /// Updates the rules after the host's firewall or interfaces changed. Failures are logged.
    pub(super) fn follow_host(&self, cx: &Context) {
        if !bridge::is_egress_needed(cx) {
            return;
        }

        let _guard = bridge::lock_egress_bridge(cx);
        let firewall = &mut *self.firewall.lock();
        let Some(rules) = &firewall.rules else { return };
        match endpoint_rules::install(cx, rules, &mut firewall.host) {
            // Flows that started in the meantime bypass the published ports.
            Ok(true) => endpoint_rules::delete_stale_flows(cx, rules, &firewall.active),
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, "failed to update egress rules"),
        }
    }

    /// Describes what [`Self::follow_host`] would add.
    fn missing_settings(&self, cx: &Context) -> Result<Vec<String>, Error> {
        if !bridge::is_egress_needed(cx) {
            return Ok(Vec::new());
        }

        let firewall = self.firewall.lock();
        let Some(rules) = &firewall.rules else { return Ok(Vec::new()) };
        let now = cx.kernel.forwarding().map_err(Error::kernel("read", "the forwarding settings"))?;
        let known = &firewall.host;

        let mut missing = Vec::new();
        for family in rules.families() {
            if now.disabled.contains(&family) {
                missing.push(format!("IP forwarding setting (sysctl net.{family})"));
            } else if now.enabled_by_others.contains(&family) != known.enabled_by_others.contains(&family) {
                missing.push(format!("rules for the changed IP forwarding setting (sysctl net.{family})"));
            }
        }

        let new = [&now.uplinks - &known.uplinks, &now.open_bridges - &known.open_bridges, &now.routed - &known.routed];
        if let Some(link) = new.iter().flatten().find(|link| !now.unconfigured.contains(*link)) {
            missing.push(format!("entry for interface {link} in the egress rules"));
        }
        Ok(missing)
    }

    /// Reports host settings that the rules do not reflect yet, and subnet conflicts.
    pub(super) fn check_firewall(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        let mut findings = Vec::new();
        for setting in self.missing_settings(cx)? {
            let message = format!("missing {setting}; hint: {AUTO_REPAIR_HINT}");
            findings.push(egress_finding(FindingCode::ConfigurationDrift, message));
        }
        for conflict in self.subnet_conflicts(cx) {
            findings.push(egress_finding(FindingCode::EgressSubnetConflict, conflict));
        }
        Ok(findings)
    }
}

fn egress_finding(code: FindingCode, message: String) -> Finding {
    Finding::new(code, Subject::Egress, plan::overlay::GATEWAY_BRIDGE, message)
}
