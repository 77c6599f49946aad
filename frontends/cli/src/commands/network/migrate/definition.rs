//! The settings of a Docker network, from which it can be created with either driver.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ::daemon::NetworkSummary;
use ipnet::IpNet;
use model::{ErrorCode, NetworkSpec, PublishedPorts, Runtime, Subnet, option};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::failure;
use crate::docker::{self, Docker};
use crate::error::Error;

/// The first version of Docker whose macvlan and ipvlan drivers reserve no gateway unless the user names one.
const OPTIONAL_GATEWAY_VERSION: u32 = 29;

/// The options that Docker acts on in a macvlan or ipvlan network.
const DOCKER_OPTIONS: [&str; 6] = [
    "parent",
    "macvlan_mode",
    "ipvlan_mode",
    "ipvlan_flag",
    "com.docker.network.advertise_addr_nmsgs",
    "com.docker.network.advertise_addr_ms",
];
/// The prefix of the options in which some versions of Docker repeat the flags `--ipv4` and `--ipv6`.
const FAMILY_FLAGS: &str = "com.docker.network.enable_ipv";

/// The provider of a network's driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Driver {
    BuiltIn,
    Trunkline,
}

/// A network with a built-in driver, as Docker inspects it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Definition {
    pub(super) id: String,
    pub(super) name: String,
    driver: String,
    scope: String,
    /// Absent before Docker 28.
    #[serde(rename = "EnableIPv4")]
    enable_ipv4: Option<bool>,
    #[serde(rename = "EnableIPv6")]
    enable_ipv6: bool,
    internal: bool,
    attachable: bool,
    #[serde(rename = "IPAM")]
    ipam: Ipam,
    config_from: Value,
    options: Option<BTreeMap<String, String>>,
    labels: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ipam {
    driver: String,
    options: Value,
    config: Option<Vec<Pool>>,
}

/// A subnet and its reserved addresses. Docker writes an absent address as an empty string, or omits it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Pool {
    subnet: IpNet,
    #[serde(rename = "IPRange")]
    ip_range: String,
    gateway: String,
    auxiliary_addresses: BTreeMap<String, String>,
}

impl Pool {
    /// Returns the address that Docker's IPAM driver assigns first, and that older versions make the gateway.
    fn first_address(&self) -> IpAddr {
        match self.ip_range.parse::<IpNet>() {
            Ok(range) if range.network() != self.subnet.network() => range.network(),
            _ => Subnet::bare(self.subnet.trunc()).presumed_router().unwrap_or(self.subnet.network()),
        }
    }
}

impl Definition {
    /// Inspects `network`, whatever its driver.
    pub(super) fn inspect(docker: &Docker, NetworkSummary { id, name, .. }: &NetworkSummary) -> Result<Self, Error> {
        docker.client.get(&format!("/networks/{id}")).map_err(docker::failed(&format!("inspect Docker network {name}")))
    }

    /// Inspects `network`. Fails if it is of a kind that cannot be migrated.
    pub(super) fn read(docker: &Docker, network: &NetworkSummary) -> Result<Self, Error> {
        let definition = Self::inspect(docker, network)?;
        let name = &network.name;

        let reason = if !definition.is_on_lan() {
            format!("its driver is {}, not macvlan or ipvlan", definition.driver)
        } else if definition.scope != "local" {
            "it belongs to a swarm".to_owned()
        } else if !matches!(definition.ipam.driver.as_str(), "default" | "") {
            format!("its addresses come from the IPAM driver {}", definition.ipam.driver)
        } else if definition.subnets_without_gateway(docker.version).iter().any(|it| Subnet::bare(*it).is_tiny()) {
            "Docker would make one address of its point-to-point subnet a gateway; hint: recreate it with a larger \
             subnet, or with --gateway"
                .to_owned()
        } else {
            return Ok(definition);
        };
        Err(failure(ErrorCode::Unsupported, format!("cannot migrate network {name}, because {reason}")))
    }

    /// Returns Docker's name for `driver`, such as `macvlan` or `trunkline-macvlan`.
    pub(super) fn driver_name(&self, driver: Driver) -> String {
        match driver {
            Driver::BuiltIn => self.driver.clone(),
            Driver::Trunkline => format!("trunkline-{}", self.driver),
        }
    }

    /// Returns the name of the parent interface, which is empty for an isolated network.
    pub(super) fn parent(&self) -> &str {
        self.option("parent").unwrap_or_default()
    }

    /// Returns whether containers have the parent's MAC address, so that none can be requested.
    pub(super) fn shares_mac(&self) -> bool {
        self.driver == "ipvlan" || self.option("macvlan_mode") == Some("passthru")
    }

    /// Returns whether a mapping, which Docker's driver ignores, can close or redirect a port under Trunkline's.
    pub(super) fn is_affected_by(&self, mapping: &PublishedPorts) -> bool {
        if self.internal || self.option("ipvlan_mode") == Some("l3s") {
            return false;
        }
        match mapping.address {
            Some(address) => !self.pools().any(|pool| pool.subnet.contains(&address)),
            None => mapping.host != mapping.endpoint,
        }
    }

    pub(super) fn compose_project(&self) -> Option<&String> {
        self.labels.as_ref()?.get(model::compose::PROJECT)
    }

    fn option(&self, key: &str) -> Option<&str> {
        self.options.as_ref()?.get(key).map(String::as_str)
    }

    /// Returns the request that creates the network with `driver` in the Docker of this major `version`.
    pub(super) fn request(&self, driver: Driver, version: u32) -> Value {
        let mut request =
            json!({ "Driver": self.driver_name(driver), "Attachable": self.attachable, "Internal": self.internal });
        // Docker rejects any setting that such a network inherits.
        if driver == Driver::BuiltIn && self.config_from["Network"].as_str().is_some_and(|name| !name.is_empty()) {
            request["ConfigFrom"] = self.config_from.clone();
            return request;
        }

        request["EnableIPv4"] = self.enable_ipv4.into();
        request["EnableIPv6"] = self.enable_ipv6.into();
        request["Options"] = match driver {
            Driver::BuiltIn => json!(self.options),
            Driver::Trunkline => json!(self.migrated_options(version)),
        };
        request["Labels"] = json!(self.labels);
        request["IPAM"] = match driver {
            Driver::BuiltIn => json!(self.ipam),
            Driver::Trunkline => json!({ "Driver": "trunkline", "Config": self.plugin_pools(version) }),
        };
        request
    }

    /// Returns the pools that are in use. Older versions of Docker also list an IPv6 subnet that they ignore.
    fn pools(&self) -> impl Iterator<Item = &Pool> {
        self.ipam.config.iter().flatten().filter(|pool| self.enable_ipv6 || pool.subnet.addr().is_ipv4())
    }

    /// Returns the pools for Trunkline's IPAM driver, in which each gateway is explicit. Trunkline would otherwise
    /// choose the host's router, and so give containers a route that they did not have.
    fn plugin_pools(&self, version: u32) -> Vec<Pool> {
        let mut pools: Vec<Pool> = self.pools().cloned().collect();
        for pool in pools.iter_mut().filter(|pool| pool.gateway.is_empty()) {
            if version >= OPTIONAL_GATEWAY_VERSION {
                // The subnet's own address stands for no gateway.
                pool.gateway = pool.subnet.network().to_string();
            } else if self.uses_gateways() {
                pool.gateway = pool.first_address().to_string();
            }
        }
        pools
    }

    /// Returns whether a subnet's gateway becomes the default route of its containers.
    fn uses_gateways(&self) -> bool {
        let is_routed = matches!(self.option("ipvlan_mode"), Some("l3" | "l3s"));
        let is_isolated = self.is_on_lan() && self.parent().is_empty();
        !self.internal && !is_routed && !is_isolated
    }

    fn is_on_lan(&self) -> bool {
        matches!(self.driver.as_str(), "macvlan" | "ipvlan")
    }

    /// Returns the subnets in which Docker of this major `version` has no gateway, but treats the network as if it had.
    pub(super) fn subnets_without_gateway(&self, version: u32) -> Vec<IpNet> {
        if version < OPTIONAL_GATEWAY_VERSION || !self.is_on_lan() || !self.uses_gateways() {
            return Vec::new();
        }
        self.pools().filter(|pool| pool.gateway.is_empty()).map(|pool| pool.subnet).collect()
    }

    /// Returns whether Docker can choose the network for a container's default route in one address family.
    pub(super) fn offers_default_route(&self, ipv6: bool) -> bool {
        let has_family = if ipv6 { self.enable_ipv6 } else { self.enable_ipv4 != Some(false) };
        let mut family = self.pools().filter(|pool| pool.subnet.addr().is_ipv6() == ipv6);
        let has_opted_out = family.any(|pool| pool.gateway == pool.subnet.network().to_string());
        has_family && !self.internal && !(has_opted_out && self.uses_gateways())
    }

    /// Returns the keys of the options that the network loses in the Docker of this major `version`.
    pub(super) fn dropped_options(&self, version: u32) -> Vec<&String> {
        let migrated = self.migrated_options(version);
        self.options.iter().flat_map(BTreeMap::keys).filter(|key| !migrated.contains_key(*key)).collect()
    }

    /// Returns the options for Trunkline's driver. Docker accepts any option and cannot remove one, so an option that
    /// Docker has ignored must never be the reason why Trunkline refuses the network.
    fn migrated_options(&self, version: u32) -> BTreeMap<String, String> {
        let mut options = self.options.clone().unwrap_or_default();
        let Ok(driver) = self.driver.parse() else { return options };

        options.retain(|key, _| {
            key.starts_with(FAMILY_FLAGS) || option::find(key).is_some_and(|it| it.applies_to(driver))
        });
        if self.spec_with("trial", version, options.clone()).resolve().is_err() {
            options.retain(|key, _| key.starts_with(FAMILY_FLAGS) || DOCKER_OPTIONS.contains(&key.as_str()));
        }
        options
    }

    /// Returns the same settings as a Trunkline network called `name`, in the Docker of this major `version`.
    pub(super) fn spec(&self, name: &str, version: u32) -> NetworkSpec {
        self.spec_with(name, version, self.migrated_options(version))
    }

    fn spec_with(&self, name: &str, version: u32, options: BTreeMap<String, String>) -> NetworkSpec {
        let mut spec = NetworkSpec {
            name: name.to_owned(),
            driver: self.driver.clone(),
            ipv6: self.enable_ipv6,
            internal: self.internal,
            options,
            labels: [(Runtime::Docker.network_label(), self.id.clone())].into(),
            ..NetworkSpec::default()
        };
        spec.options.retain(|key, _| !key.starts_with(FAMILY_FLAGS));

        // Docker lists a subnet once for each of its ranges, and uses the first gateway.
        for pool in self.plugin_pools(version) {
            let subnet = pool.subnet.trunc().to_string();
            if !spec.subnets.contains(&subnet) {
                spec.subnets.push(subnet);
                if !pool.gateway.is_empty() {
                    spec.gateways.push(pool.gateway);
                }
            }
            if let Ok(range) = pool.ip_range.parse::<IpNet>() {
                spec.ip_ranges.push(range.trunc().to_string());
            }
            spec.aux_addresses.extend(pool.auxiliary_addresses);
        }
        spec
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_pools(pools: Value) -> Definition {
        let network = json!({ "Driver": "ipvlan", "Options": { "parent": "eth0" }, "IPAM": { "Config": pools } });
        serde_json::from_value(network).unwrap()
    }

    #[test]
    fn no_gateway_is_reserved_where_docker_reserved_none() {
        let definition = with_pools(json!([{ "Subnet": "10.30.0.0/24", "IPRange": "" }]));
        let gateway = |driver, version| definition.request(driver, version)["IPAM"]["Config"][0]["Gateway"].clone();
        assert_eq!(gateway(Driver::Trunkline, 29), "10.30.0.0");
        assert_eq!(gateway(Driver::Trunkline, 26), "10.30.0.1");
        assert_eq!(gateway(Driver::BuiltIn, 29), "");
    }

    #[test]
    fn option_that_docker_has_ignored_is_no_obstacle() {
        for (key, value, is_kept) in [
            ("ipvlan_flag", "private", true),
            ("com.docker.network.driver.mtu", "1400", true),
            ("com.docker.network.enable_ipv6", "false", true),
            ("com.docker.network.bridge.enable_icc", "false", false),
            ("macvlan_mode", "private", false),
            ("guard", "true", false),
            ("host_access", "true", false),
            ("mode", "l2", false),
            ("network", "other", false),
            ("subnet", "10.30.0.0/24", false),
            ("mtu", "large", false),
            ("dhcp_timeout", "5", false),
        ] {
            let mut definition = with_pools(json!([{ "Subnet": "10.30.0.0/24" }]));
            definition.options.get_or_insert_default().insert(key.into(), value.into());
            let options = |driver| definition.request(driver, 29)["Options"].take();

            definition.spec("lan", 29).resolve().unwrap();
            assert_eq!(options(Driver::Trunkline).get(key).is_some(), is_kept, "{key}");
            assert_eq!(options(Driver::Trunkline)["parent"], "eth0", "{key}");
            assert_eq!(options(Driver::BuiltIn)[key], value);
        }
    }

    #[test]
    fn spec_omits_what_older_versions_of_docker_ignore() {
        let pools = json!([{ "Subnet": "10.30.0.7/24", "IPRange": "10.30.0.70/28" }, { "Subnet": "fd00::/64" }]);
        let spec = with_pools(pools).spec("lan", 26);
        assert_eq!(spec.gateways, ["10.30.0.64"]);
        assert_eq!(spec.subnets, ["10.30.0.0/24"]);
        assert_eq!(spec.ip_ranges, ["10.30.0.64/28"]);
    }
}
