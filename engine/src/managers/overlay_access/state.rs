//! Tracks the firewall rules that were installed for host access.

use model::{Driver, Network};
use plan::overlay_access::AccessRules;

/// The last known state of the rules.
#[derive(Debug, Default)]
pub(super) struct Firewall {
    /// The most recently computed rules.
    pub(super) rules: AccessRules,
    /// Whether the kernel may have other rules, after a restart, a failure or a change by another program.
    pub(super) is_dirty: bool,
    /// Number of consecutive attempts to restore missing rules.
    pub(super) restore_attempts: u32,
}

impl Firewall {
    pub(super) fn mark_dirty(&mut self) {
        self.is_dirty = true;
    }

    /// Returns whether there are rules that leave the VXLAN port of `network` open.
    pub(super) fn lacks_port_of(&self, network: &Network) -> bool {
        let Driver::Overlay { port, .. } = network.settings.driver else { return false };
        !self.rules.links.is_empty() && !network.settings.encrypted && !self.rules.closed_ports.contains(&port)
    }

    /// Returns whether there may be rules in the kernel.
    pub(super) fn is_active(&self) -> bool {
        self.is_dirty || !self.rules.links.is_empty()
    }
}
