//! The options that protect a network.
//!
//! A driver ignores the options of other drivers, so that existing definitions keep working. It refuses one only if
//! ignoring it would leave a container less protected than the user asked.

use std::collections::BTreeMap;

use super::{
    DHCP_SERVERS, DOCKER_PREFIX, DriverOption, ENCRYPTED, GUARD, HOST_ACCESS, IPVLAN_FLAG, MACVLAN_MODE, canonical_key,
    effective, find,
};
use crate::{DriverKind, Error, Network, Settings};

/// The settings from which follows what a network protects its containers from, whatever other options it is given.
#[derive(Debug, Clone, Copy)]
pub struct Protection<'a> {
    /// The network's driver.
    pub driver: DriverKind,
    /// Whether the network is internal.
    pub internal: bool,
    /// The network's driver options.
    pub options: &'a BTreeMap<String, String>,
}

impl<'a> Protection<'a> {
    /// Describes an existing network.
    pub fn of(network: &'a Network) -> Self {
        Self { driver: network.settings.driver.kind(), internal: network.settings.internal, options: &network.options }
    }

    /// Checks that the network gives every protection that an option in `given` asks for.
    ///
    /// # Errors
    /// Returns [`Error::Options`] for the first option whose protection it lacks.
    pub fn require(&self, given: &BTreeMap<String, String>) -> Result<(), Error> {
        for (key, value) in given {
            if let Some(alternative) = self.alternative(key, value) {
                return Err(Error::Options(format!(
                    "option {} would protect nothing, because the {} driver does not support it; hint: remove the \
                     option, or {alternative}",
                    key.escape_debug(),
                    self.driver
                )));
            }
        }
        Ok(())
    }

    /// Returns whether the network would ignore an option, and lacks the protection that it asks for.
    pub(crate) fn lacks(&self, key: &str, value: &str) -> bool {
        self.alternative(key, value).is_some()
    }

    /// Returns another way to get the protection that an option asks for, if the network lacks it.
    fn alternative(&self, key: &str, value: &str) -> Option<&'static str> {
        let is_ignored = match find(key) {
            Some(option) => !option.applies_to(self.driver),
            None => key.starts_with(DOCKER_PREFIX),
        };
        if !is_ignored {
            return None;
        }

        let is_on = !ENCRYPTED.values_match(value, "false");
        let is_set = !value.is_empty();
        let is_overlay = self.driver == DriverKind::Overlay;
        // An internal overlay has neither egress nor published ports.
        let is_closed = is_overlay && self.internal;

        // `routers` only grants a permission, and `dhcp_servers` restricts a client that an overlay does not have.
        match canonical_key(key.rsplit('.').next()?) {
            "encrypted" if is_on => Some("use the overlay driver with -o encrypted"),
            // An overlay filters each container's traffic outside that container, as a guard does.
            "guard" if is_on && !is_overlay => Some("use the macvlan driver"),
            "via" | "vlan" if is_set => Some("use the macvlan driver"),
            "macvlan_mode" | "ipvlan_flag" if !self.separates_like(value) => Some("replace it with a network policy"),
            "enable_icc" if !is_on && !self.separates_like("private") => Some("replace it with a network policy"),
            "enable_ip_masquerade" if !is_on && is_overlay && !is_closed => Some("replace it with --internal"),
            "host_binding_ipv4" if is_set && value != "0.0.0.0" && !is_closed => {
                Some("replace it with an address in each port mapping")
            }
            "internal" if is_on && !self.internal => Some("replace it with --internal"),
            "gateway_mode_ipv4" | "gateway_mode_ipv6" if value == "isolated" && !self.is_apart_from_host() => {
                Some("replace it with a network policy")
            }
            _ => None,
        }
    }

    /// Returns whether the network separates its containers at least as well as the macvlan mode `mode`.
    fn separates_like(&self, mode: &str) -> bool {
        let own = match self.driver {
            DriverKind::Macvlan => self.options.get(MACVLAN_MODE.key),
            DriverKind::Ipvlan => self.options.get(IPVLAN_FLAG.key),
            DriverKind::Overlay => None,
        };
        let own = own.map_or("bridge", String::as_str);

        match mode {
            "source" => own == "source",
            "private" => own == "private",
            // An overlay has no external switch that could filter the traffic between its containers.
            "vepa" => matches!(own, "private" | "vepa") || self.driver == DriverKind::Overlay,
            _ => true,
        }
    }

    /// Returns whether the containers reach neither their host nor other subnets. On ipvlan, that depends on the mode.
    fn is_apart_from_host(&self) -> bool {
        self.internal && self.driver != DriverKind::Ipvlan && !effective(self.options).contains_key(HOST_ACCESS.key)
    }
}

/// Returns the protective options that are in effect in `requested` but not in `actual`. An update can change these, so
/// a definition and its network can disagree about them.
pub fn missing_protections(actual: &Settings, requested: &Settings) -> Vec<DriverOption> {
    let mut missing = Vec::new();
    if requested.guard && !actual.guard {
        missing.push(GUARD);
    }
    if !requested.dhcp_client.servers.is_empty() && actual.dhcp_client.servers.is_empty() {
        missing.push(DHCP_SERVERS);
    }
    missing
}
