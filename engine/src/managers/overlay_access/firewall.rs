//! Maintains the firewall rules for the host's interfaces on overlays. An interface exists only while it has rules.

use crate::Error;
use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::managers::egress::rules::{closed_host_ports, closed_ports};
use crate::managers::overlay_access::OverlayAccessManager;
use kernel::EgressStatus;
use model::view::Finding;
use model::{FindingCode, LinkName, Network};
use plan::overlay_access::{AccessLink, AccessRules};

/// Maximum consecutive attempts to restore deleted rules before leaving them to the next audit.
const MAX_RESTORE_ATTEMPTS: u32 = 5;

fn link_name(network: &Network) -> Option<LinkName> {
    plan::host_access_name(network).parse().ok()
}

impl OverlayAccessManager {
    /// Installs the rules if they have changed. The caller must have deleted its interface on the network that it
    /// `left`.
    pub(super) fn update_rules(&self, cx: &Context, left: Option<&Network>) -> Result<(), Error> {
        let mut firewall = self.firewall.lock();
        let mut rules = AccessRules::default();
        let registry = cx.registry.lock();
        let is_kept =
            |network: &&Network| network.settings.driver.is_overlay() && left.is_none_or(|n| n.id != network.id);
        for network in registry.networks.values().filter(is_kept) {
            let Some(name) = link_name(network) else { continue };
            let link = match registry.host_addresses(&network.id) {
                // Another thread may not have deleted the interface yet.
                [] => firewall.rules.links.get(&name).cloned(),
                addresses => Some(AccessLink {
                    addresses: addresses.to_vec(),
                    subnets: network.subnets.iter().map(|subnet| subnet.prefix).collect(),
                    internal: network.settings.internal,
                }),
            };
            rules.links.extend(link.map(|link| (name, link)));
        }
        if !rules.links.is_empty() {
            rules.closed_ports = &closed_ports(cx, &registry) | &closed_host_ports(cx, &registry);
        }
        drop(registry);
        if firewall.is_dirty || rules != firewall.rules {
            let result = cx.kernel.restrict_host_access(&rules);
            (firewall.rules, firewall.is_dirty) = (rules, result.is_err());
            result.map_err(Error::kernel("install", "the firewall rules for host access"))?;
        }
        Ok(())
    }

    /// Compares the kernel's rules with the latest ones. Does not hold the lock, because attaches would wait for it.
    fn inspect_rules(&self, cx: &Context) -> Result<EgressStatus, Error> {
        let rules = self.firewall.lock().rules.clone();
        if rules.links.is_empty() {
            return Ok(EgressStatus::default());
        }
        let status =
            cx.kernel.inspect_host_access(&rules).map_err(Error::kernel("read", "the rules for host access"))?;
        // A concurrent update is not a change by another program.
        Ok(if self.firewall.lock().rules == rules { status } else { EgressStatus::default() })
    }

    /// Restores the rules that another program removed or changed. Failures are logged.
    pub(super) fn repair_rules(&self, cx: &Context, is_audit: bool) {
        let repair = || {
            let missing = self.inspect_rules(cx)?.missing;
            let mut firewall = self.firewall.lock();
            // Restoring rules triggers another notification, so limit the attempts to avoid an endless loop.
            firewall.restore_attempts = if missing.is_empty() || is_audit { 0 } else { firewall.restore_attempts + 1 };
            if !missing.is_empty() && firewall.restore_attempts <= MAX_RESTORE_ATTEMPTS {
                tracing::info!(rules = missing.join(", "), "adding missing host access rules");
                firewall.mark_dirty();
            }
            let is_active = firewall.is_active();
            drop(firewall);
            if is_active { self.update_rules(cx, None) } else { Ok(()) }
        };
        if let Err(error) = repair() {
            tracing::warn!(%error, "failed to repair the host access rules; will retry");
        }
    }

    /// Reports missing rules, and rules of other firewalls that block published ports.
    pub(super) fn check_rules(&self, cx: &Context) -> Vec<Finding> {
        let finding = |code, problem: String| Finding::new(code, "host", &cx.this_host.name, problem);
        let EgressStatus { missing, blocked } = match self.inspect_rules(cx) {
            Ok(status) => status,
            Err(error) => return vec![finding(FindingCode::InspectionFailed, error.to_string())],
        };
        let missing = missing.iter().map(|rule| format!("missing {rule}; hint: {AUTO_REPAIR_HINT}"));
        let blocked = blocked.into_iter().map(|problem| finding(FindingCode::EgressBlocked, problem));
        missing.map(|problem| finding(FindingCode::HostAccessRuleMissing, problem)).chain(blocked).collect()
    }
}
