//! Reads a container's settings on a network, and connects it with them again.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use ::daemon::{ContainerStatus, HostConfig};
use api::Method;
use model::PublishedPorts;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Docker;

/// A container, as Docker inspects it.
pub(crate) struct Container(Value);

/// The settings that a user can configure for a container on one network. The other fields of an endpoint describe its
/// last run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct EndpointConfig {
    #[serde(rename = "IPAMConfig")]
    pub(crate) addresses: Option<Addresses>,
    pub(crate) mac_address: String,
    pub(crate) driver_opts: Option<BTreeMap<String, String>>,
    aliases: Option<Vec<String>>,
    links: Option<Vec<String>>,
    gw_priority: i64,
}

/// A container's static addresses. An empty string stands for a dynamic one.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Addresses {
    #[serde(rename = "IPv4Address")]
    pub(crate) ipv4: String,
    #[serde(rename = "IPv6Address")]
    pub(crate) ipv6: String,
    #[serde(rename = "LinkLocalIPs")]
    link_local: Option<Vec<String>>,
}

impl Container {
    /// Returns the flags of `docker network connect` that give it its current addresses and aliases on `network` again.
    /// Each has a space before it.
    pub(crate) fn connect_flags(&self, network: &str) -> io::Result<String> {
        let config = self.endpoint_config(network)?;
        let fixed = config.addresses.unwrap_or_default();
        let mut flags = Vec::new();
        for (flag, field, fixed) in [("--ip", "IPAddress", fixed.ipv4), ("--ip6", "GlobalIPv6Address", fixed.ipv6)] {
            let current = self.endpoint_field(network, field);
            let address = if current.is_empty() { fixed.as_str() } else { current };
            if !address.is_empty() {
                flags.push(format!(" {flag} {address}"));
            }
        }
        flags.extend(config.aliases.iter().flatten().map(|alias| format!(" --alias {alias}")));
        Ok(flags.concat())
    }

    pub(crate) fn status(&self) -> ContainerStatus {
        ContainerStatus::deserialize(&self.0["State"]["Status"]).unwrap_or_default()
    }

    /// Returns the ID of its process, or 0 if it has none.
    pub(crate) fn pid(&self) -> u64 {
        self.0["State"]["Pid"].as_u64().unwrap_or_default()
    }

    /// Returns whether it has a network namespace, as a paused container does too.
    pub(crate) fn is_running(&self) -> bool {
        self.status().is_running()
    }

    /// Returns whether its configuration lists `network`.
    pub(crate) fn has_network(&self, network: &str) -> bool {
        self.endpoint(network).is_object()
    }

    /// Returns whether it has an interface on `network`. A refused connection stays in its configuration without one.
    pub(crate) fn is_attached(&self, network: &str) -> bool {
        self.is_running() && !self.endpoint_field(network, "EndpointID").is_empty()
    }

    /// Returns a text field of its endpoint on `network`, such as `IPAddress`, or else an empty string.
    pub(crate) fn endpoint_field(&self, network: &str, field: &str) -> &str {
        self.endpoint(network)[field].as_str().unwrap_or_default()
    }

    /// Returns the priority of `network` for its default route.
    pub(crate) fn gateway_priority(&self, network: &str) -> i64 {
        self.endpoint(network)["GwPriority"].as_i64().unwrap_or_default()
    }

    /// Returns its settings on `network`. The MAC address is the current one, or else the configured one.
    pub(crate) fn endpoint_config(&self, network: &str) -> io::Result<EndpointConfig> {
        let mut config = EndpointConfig::deserialize(self.endpoint(network))?;
        if config.mac_address.is_empty() {
            config.mac_address = self.configured_mac(network).unwrap_or_default();
        }
        Ok(config)
    }

    /// Returns its configured port mappings, whether or not one of its networks publishes them.
    pub(crate) fn port_mappings(&self) -> io::Result<Vec<PublishedPorts>> {
        Ok(HostConfig::deserialize(&self.0["HostConfig"])?.published_ports())
    }

    fn configured_mac(&self, network: &str) -> Option<String> {
        // Before version 29, the API has the address on the container's first network. Later, it has none at all.
        if self.0["HostConfig"]["NetworkMode"] == network
            && let Some(mac) = self.0["Config"]["MacAddress"].as_str()
        {
            return Some(mac.to_owned());
        }
        ::daemon::configured_mac(self.0["Id"].as_str()?, network)
    }

    fn endpoint(&self, network: &str) -> &Value {
        &self.0["NetworkSettings"]["Networks"][network]
    }
}

impl Docker {
    /// Inspects the container `id`, after any operation on it has ended. Returns `None` if it can never start again.
    pub(crate) fn container(&self, id: &str) -> io::Result<Option<Container>> {
        let container = match self.client.get(&format!("/containers/{id}/json")) {
            // A missing socket gives an error of the same kind, which says nothing about the container.
            Err(error) if error.kind() == ErrorKind::NotFound && error.raw_os_error().is_none() => return Ok(None),
            found => Container(found?),
        };
        let is_gone = matches!(container.status(), ContainerStatus::Removing | ContainerStatus::Dead);
        Ok(if is_gone { None } else { Some(container) })
    }

    /// Connects the container `id` to `network`.
    ///
    /// If a stopped container was on a removed network of that name, Docker replaces that endpoint, so there is no
    /// moment at which it has none. Docker also accepts a network that Compose has yet to create again
    /// (`ConnectToNetwork` in moby).
    pub(crate) fn connect(&self, id: &str, network: &str, config: &EndpointConfig) -> io::Result<()> {
        self.client.connect(network, &json!({ "Container": id, "EndpointConfig": config }))
    }

    /// Disconnects the container `id` from `network`. Docker forgets its settings there.
    pub(crate) fn disconnect(&self, id: &str, network: &str) -> io::Result<()> {
        let request = json!({ "Container": id }).to_string();
        self.client.exchange(&Method::POST, &format!("/networks/{network}/disconnect"), request.as_bytes())?;
        Ok(())
    }
}
