//! The fields that Trunkline reads from the objects of the Docker Engine API.

use std::collections::BTreeMap;
use std::net::IpAddr;

use engine::{BoundNetwork, DefinedRanges};
use ipnet::IpNet;
use model::compose::Member;
use model::{AddressRange, Container, PublishedPorts};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::runtimes::docker::starting;
use crate::runtimes::docker::status::ContainerStatus;

/// Deserializes `null`, which Go writes for an empty map or list, as the default value.
fn or_empty<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// A container in a listing. Docker serves listings from a snapshot, without locking containers.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ContainerSummary {
    /// The full ID.
    pub id: String,
    #[serde(deserialize_with = "or_empty")]
    names: Vec<String>,
    pub(super) state: ContainerStatus,
    /// A description such as `Up 2 hours (unhealthy)`.
    pub(super) status: String,
    /// A listing has only the network mode.
    #[serde(deserialize_with = "or_empty")]
    pub(super) host_config: HostConfig,
    #[serde(rename = "ImageID")]
    pub(super) image: String,
    #[serde(deserialize_with = "or_empty")]
    pub(super) labels: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_empty")]
    pub(super) network_settings: NetworkSettings,
    /// The exposed and published ports, while the container is running.
    #[serde(deserialize_with = "or_empty")]
    pub(super) ports: Vec<ListedPort>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ListedPort {
    pub(super) private_port: u16,
    pub(super) public_port: u16,
}

impl ContainerSummary {
    /// Returns the container's own name. Legacy links add names of the form `/PARENT/ALIAS`.
    pub fn name(&self) -> Option<&str> {
        self.names.iter().map(|name| name.trim_start_matches('/')).find(|name| !name.contains('/'))
    }

    /// Returns the name or ID of the network that the container was created with.
    pub fn network_mode(&self) -> &str {
        &self.host_config.network_mode
    }

    /// Returns the names and IDs of the container's networks. An ID may be empty until the container first runs.
    pub fn networks(&self) -> impl Iterator<Item = (&str, &str)> {
        self.network_settings.networks.iter().map(|(name, settings)| (name.as_str(), settings.network.as_str()))
    }
}

/// A container, as Docker inspects it or saves it on disk.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ContainerDetails {
    #[serde(alias = "ID")]
    pub(super) id: String,
    pub(super) name: String,
    /// The image's ID.
    pub(super) image: String,
    #[serde(deserialize_with = "or_empty")]
    pub(super) config: ContainerConfig,
    #[serde(deserialize_with = "or_empty")]
    pub(super) host_config: HostConfig,
    #[serde(deserialize_with = "or_empty")]
    pub(super) state: ContainerState,
    pub(super) restart_count: u32,
    /// The file that the runtime has written and mounted at `/etc/resolv.conf`, if any.
    pub(super) resolv_conf_path: String,
    #[serde(deserialize_with = "or_empty")]
    pub(super) network_settings: NetworkSettings,
}

impl ContainerDetails {
    /// Returns whether `name` is the short ID, which Docker uses as the default hostname and adds as an alias.
    pub(super) fn is_short_id(&self, name: &str) -> bool {
        self.id.get(..12) == Some(name)
    }

    /// Returns whether the hostname is that of the host or, in a one-off container or a hook, of its service.
    pub(super) fn has_borrowed_hostname(&self) -> bool {
        let hostname = &self.config.hostname;
        let is_job = Member::of(&self.config.labels).is_job();
        (is_job && !self.is_short_id(hostname)) || hostname.eq_ignore_ascii_case(&kernel::hostname())
    }

    pub(super) fn describe(&self) -> Container {
        let hostname = &self.config.hostname;
        Container {
            id: Container::field(&self.id),
            name: Container::field(self.name.trim_start_matches('/')),
            hostname: if self.is_short_id(hostname) || self.has_borrowed_hostname() {
                None
            } else {
                Container::field(hostname)
            },
            net_admin: self.host_config.has_net_admin(),
            disables_ipv6: Some(self.disables_ipv6()),
            ..Container::default()
        }
    }

    /// Returns whether its sysctls disable IPv6 on all interfaces. Before version 27, they can name an interface.
    pub(super) fn disables_ipv6(&self) -> bool {
        let is_off_on = |interface: &str| {
            let key = format!("net.ipv6.conf.{interface}.disable_ipv6");
            self.host_config.sysctls.iter().any(|(name, value)| name.replace('/', ".") == key && value.trim() != "0")
        };
        is_off_on("all") || (is_off_on("eth0") && self.network_settings.networks.len() == 1)
    }

    /// Returns the port mappings, including the ports that the runtime has chosen for a running container.
    pub(super) fn current_ports(&self) -> Vec<PublishedPorts> {
        let mut bindings = self.host_config.port_bindings.clone();
        for (target, actual) in &self.network_settings.ports {
            if actual.as_ref().is_some_and(|actual| !actual.is_empty()) {
                bindings.insert(target.clone(), actual.clone());
            }
        }
        ports_on_host(&bindings)
    }

    /// Returns the configured mappings, on the addresses to which Docker has really bound them. Its own settings or
    /// those of a bridge can make that 127.0.0.1.
    pub(super) fn bound_ports(&self) -> Vec<PublishedPorts> {
        let is_specific = |it: &PortBinding| it.host_ip.parse().is_ok_and(|address: IpAddr| !address.is_unspecified());
        let mut bindings = self.host_config.port_bindings.clone();
        for (target, actual) in &self.network_settings.ports {
            let is_explicit =
                bindings.get(target).is_some_and(|configured| configured.iter().flatten().all(is_specific));
            if !is_explicit && actual.iter().flatten().any(is_specific) {
                bindings.insert(target.clone(), actual.clone());
            }
        }
        published_ports(&bindings)
    }

    /// Returns the ports that the runtime itself publishes on the host, or those that it is configured to.
    pub(super) fn host_ports(&self) -> Vec<PublishedPorts> {
        ports_on_host(if self.is_running() { &self.network_settings.ports } else { &self.host_config.port_bindings })
    }

    /// Returns whether the container's health check passes, or `None` if it has none.
    pub(super) fn is_healthy(&self) -> Option<bool> {
        match self.state.health.status.as_str() {
            "healthy" => Some(true),
            "starting" | "unhealthy" => Some(false),
            _ => None,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.state.status.is_running()
    }

    /// Returns the container's settings on one of `networks`, if it is configured to have one.
    ///
    /// `docker network connect` saves those of a running container only afterward.
    pub(super) fn settings_on(&self, networks: &[BoundNetwork]) -> Option<&EndpointSettings> {
        let is_ours = |key: &str| networks.iter().any(|network| starting::refers_to(key, network));
        let mut all = self.network_settings.networks.iter();
        let (_, settings) = all.find(|(key, settings)| is_ours(key) || is_ours(&settings.network))?;
        Some(settings)
    }

    /// Returns the error of the last start, if Docker should keep the container running but could not attach it.
    pub(super) fn attach_error(&self) -> Option<&str> {
        let ContainerState { status, error, .. } = &self.state;
        let should_run = self.host_config.restarts();

        let has_code = model::ErrorCode::ALL.iter().any(|code| error.contains(&format!(" [{code}]")));
        // Docker could not reach the plugin, or could not move its interface.
        let fragments =
            ["plugin \"trunkline", "plugins/trunkline", "driver trunkline", "Trunkline", "add interface tl"];
        let is_ours = has_code || fragments.iter().any(|fragment| error.contains(fragment));
        (should_run && status.is_stopped() && is_ours).then_some(error.as_str())
    }
}

/// Returns whether `network` is not one of Docker's predefined networks.
pub(super) fn is_user_defined(network: &str) -> bool {
    !matches!(network, "bridge" | "host" | "none")
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ContainerState {
    pub(super) status: ContainerStatus,
    /// Unlike `status`, this is also in the file on disk.
    pub(super) running: bool,
    pub(super) pid: u32,
    pub(super) exit_code: i32,
    #[serde(rename = "OOMKilled")]
    pub(super) oom_killed: bool,
    /// Why the last start failed. Docker clears it when the container starts.
    pub(super) error: String,
    #[serde(deserialize_with = "or_empty")]
    pub(super) health: Health,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Health {
    pub(super) status: String,
}

/// The settings with which a container was created, apart from those of its image.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HostConfig {
    pub(super) auto_remove: bool,
    pub(super) network_mode: String,
    #[serde(deserialize_with = "or_empty")]
    pub(super) dns: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    restart_policy: RestartPolicy,
    #[serde(deserialize_with = "or_empty")]
    port_bindings: PortMap,
    privileged: bool,
    #[serde(deserialize_with = "or_empty")]
    cap_add: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    cap_drop: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    sysctls: BTreeMap<String, String>,
}

impl HostConfig {
    /// Returns whether the container has a restart policy.
    pub(super) fn restarts(&self) -> bool {
        !matches!(self.restart_policy.name.as_str(), "" | "no")
    }

    /// Returns whether the container has `CAP_NET_ADMIN` (`TweakCapabilities` in moby).
    pub(super) fn has_net_admin(&self) -> bool {
        let lists = |capabilities: &[String], wanted: &str| {
            capabilities.iter().any(|name| name.to_ascii_uppercase().trim_start_matches("CAP_") == wanted)
        };
        let has_all = lists(&self.cap_add, "ALL") && !lists(&self.cap_drop, "NET_ADMIN");
        self.privileged || has_all || lists(&self.cap_add, "NET_ADMIN")
    }

    /// Returns whether any port is to be published, even if Docker chooses its number on the host.
    pub(super) fn has_port_bindings(&self) -> bool {
        !self.port_bindings.is_empty()
    }

    /// Returns the port mappings. See [`PublishedPorts::of_docker`].
    pub fn published_ports(&self) -> Vec<PublishedPorts> {
        published_ports(&self.port_bindings)
    }
}

/// Keyed by the container's port, such as `80/tcp`.
type PortMap = BTreeMap<String, Option<Vec<PortBinding>>>;

fn published_ports(map: &PortMap) -> Vec<PublishedPorts> {
    PublishedPorts::merged(mappings(map).collect())
}

/// Ignores the address family, because a runtime reports `0.0.0.0` even for a mapping that names no address.
fn ports_on_host(map: &PortMap) -> Vec<PublishedPorts> {
    PublishedPorts::merged(mappings(map).map(PublishedPorts::for_both_families).collect())
}

fn mappings(map: &PortMap) -> impl Iterator<Item = PublishedPorts> {
    map.iter().flat_map(|(target, bindings)| bindings.iter().flatten().filter_map(|binding| binding.to(target)))
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct PortBinding {
    host_ip: String,
    /// A port, a range from which to choose one, or an empty string.
    host_port: String,
}

impl PortBinding {
    fn to(&self, target: &str) -> Option<PublishedPorts> {
        let (port, protocol) = target.split_once('/').unwrap_or((target, "tcp"));
        let host = if self.host_port.is_empty() { 0 } else { self.host_port.split('-').next()?.parse().ok()? };
        PublishedPorts::of_docker(&self.host_ip, host, port.parse().ok()?, protocol.to_lowercase().parse().ok()?)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RestartPolicy {
    name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ContainerConfig {
    pub(super) hostname: String,
    /// The name of the image.
    pub(super) image: String,
    /// Keyed by the port, such as `80/tcp`.
    #[serde(deserialize_with = "or_empty")]
    pub(super) exposed_ports: BTreeMap<String, serde::de::IgnoredAny>,
    #[serde(deserialize_with = "or_empty")]
    pub(super) labels: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ImageDetails {
    #[serde(deserialize_with = "or_empty")]
    pub(super) config: ContainerConfig,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct NetworkSettings {
    /// The path of the container's network namespace.
    pub(super) sandbox_key: String,
    /// Keyed by the network's name or, until the container first starts, by whatever the user specified.
    #[serde(deserialize_with = "or_empty")]
    pub(super) networks: BTreeMap<String, EndpointSettings>,
    /// The ports that the runtime itself publishes, while the container is running.
    #[serde(deserialize_with = "or_empty")]
    ports: PortMap,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct EndpointSettings {
    #[serde(rename = "EndpointID")]
    pub(super) endpoint: String,
    #[serde(rename = "Aliases", deserialize_with = "or_empty")]
    pub(super) aliases: Vec<String>,
    /// From version 25, all names. The aliases of earlier versions include the short ID and the hostname.
    #[serde(rename = "DNSNames", deserialize_with = "or_empty")]
    pub(super) dns_names: Vec<String>,
    #[serde(rename = "Links", deserialize_with = "or_empty")]
    pub(super) links: Vec<String>,
    #[serde(rename = "IPAddress", deserialize_with = "or_empty")]
    pub(super) ipv4: String,
    #[serde(rename = "GlobalIPv6Address", deserialize_with = "or_empty")]
    pub(super) ipv6: String,
    #[serde(rename = "IPAMConfig", deserialize_with = "or_empty")]
    pub(super) configured: ConfiguredAddresses,
    #[serde(rename = "NetworkID")]
    pub(super) network: String,
    #[serde(rename = "DriverOpts", deserialize_with = "or_empty")]
    pub(super) options: serde_json::Map<String, serde_json::Value>,
    /// The MAC address that the user configured. Only the file on disk has it.
    #[serde(rename = "DesiredMacAddress", deserialize_with = "or_empty")]
    pub(super) desired_mac: String,
    #[serde(rename = "GwPriority")]
    pub(super) gateway_priority: i64,
    #[serde(rename = "Gateway", deserialize_with = "or_empty")]
    pub(super) gateway: String,
}

impl EndpointSettings {
    /// Returns the part that the user has configured, in the form that `docker network connect` sends.
    pub(super) fn to_config(&self) -> Value {
        let ConfiguredAddresses { ipv4, ipv6, link_local } = &self.configured;
        json!({
            "IPAMConfig": { "IPv4Address": ipv4, "IPv6Address": ipv6, "LinkLocalIPs": link_local },
            "Links": self.links,
            "Aliases": self.aliases,
            "MacAddress": self.desired_mac,
            "DriverOpts": self.options,
            "GwPriority": self.gateway_priority,
        })
    }
}

/// The static addresses that the user asked for.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ConfiguredAddresses {
    #[serde(rename = "IPv4Address", deserialize_with = "or_empty")]
    pub(super) ipv4: String,
    #[serde(rename = "IPv6Address", deserialize_with = "or_empty")]
    pub(super) ipv6: String,
    #[serde(rename = "LinkLocalIPs", deserialize_with = "or_empty")]
    link_local: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Info {
    pub(super) docker_root_dir: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct NetworkDetails {
    pub(super) name: String,
    #[serde(deserialize_with = "or_empty")]
    pub(super) containers: BTreeMap<String, NetworkEndpoint>,
    #[serde(deserialize_with = "or_empty")]
    pub(super) labels: BTreeMap<String, String>,
    #[serde(rename = "IPAM")]
    ipam: Value,
}

impl NetworkDetails {
    /// Returns the ranges in the network's definition.
    pub(super) fn ranges(&self) -> DefinedRanges {
        defined_ranges(&self.ipam)
    }
}

/// Reads the `IPAM` field of a network, which lists a subnet once for each range. Docker before 25 keeps host bits.
fn defined_ranges(ipam: &Value) -> DefinedRanges {
    let prefix = |field: &Value| field.as_str()?.parse::<IpNet>().ok().map(|prefix| prefix.trunc());
    let mut ranges = DefinedRanges::new();
    for pool in ipam["Config"].as_array().into_iter().flatten() {
        if let Some(subnet) = prefix(&pool["Subnet"]) {
            ranges.entry(subnet).or_default().extend(prefix(&pool["IPRange"]).map(AddressRange::from));
        }
    }
    ranges
}

/// A network in a listing.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkSummary {
    /// The full ID.
    pub id: String,
    /// The network's name in Docker.
    pub name: String,
    /// The name of the network driver.
    pub driver: String,
    /// The driver's options.
    #[serde(deserialize_with = "or_empty")]
    pub options: BTreeMap<String, String>,
    pub(super) scope: String,
    pub(super) internal: bool,
    #[serde(rename = "IPAM")]
    ipam: Value,
}

impl NetworkSummary {
    /// Returns the subnets that Docker knows.
    pub fn subnets(&self) -> Vec<IpNet> {
        let pools = self.ipam["Config"].as_array().into_iter().flatten();
        pools.filter_map(|pool| pool["Subnet"].as_str()?.parse().ok()).collect()
    }

    /// Returns the ranges in the network's definition.
    pub(crate) fn ranges(&self) -> DefinedRanges {
        defined_ranges(&self.ipam)
    }

    /// Returns whether Docker's own IPAM driver assigns addresses from a whole subnet, without an `--ip-range`.
    pub(crate) fn has_unlimited_default_ipam(&self) -> bool {
        let has_range = |pool: &Value| pool["IPRange"].as_str().is_some_and(|range| range.parse::<IpNet>().is_ok());
        let mut pools = self.ipam["Config"].as_array().into_iter().flatten();
        self.ipam["Driver"] == "default" && !pools.all(has_range)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct NetworkEndpoint {
    /// The container's name.
    #[serde(rename = "Name")]
    pub(super) name: String,
    #[serde(rename = "EndpointID")]
    pub(super) endpoint: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Event {
    #[serde(rename = "Type")]
    pub(super) object: String,
    pub(super) action: String,
    pub(super) actor: Actor,
    /// Nanoseconds since the Unix epoch.
    #[serde(rename = "timeNano")]
    pub(super) time: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Actor {
    #[serde(rename = "ID")]
    pub(super) id: String,
    #[serde(rename = "Attributes", deserialize_with = "or_empty")]
    pub(super) attributes: BTreeMap<String, String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn current_ports_include_those_that_the_runtime_chose() {
        let on = |port: &str| json!([{ "HostIp": "", "HostPort": port }]);
        let configured = json!({ "80/tcp": on(""), "90/tcp": on("9000-9010"), "443/tcp": on("8443") });
        let actual = json!({ "22/tcp": on("32770"), "80/tcp": on("32768"), "90/tcp": on("9005"), "443/tcp": null });
        let details = json!({ "HostConfig": { "PortBindings": configured }, "NetworkSettings": { "Ports": actual } });
        let details: ContainerDetails = serde_json::from_value(details).unwrap();

        let ports: Vec<_> = details.current_ports().iter().map(|ports| (ports.host, ports.endpoint)).collect();
        assert_eq!(ports, [(8443, 443), (9005, 90), (32768, 80), (32770, 22)]);
    }

    #[test]
    fn only_failed_attaches_of_containers_that_should_run_are_errors() {
        let ours = "failed to create endpoint web on network lan: remote: no DHCP offer received [dhcp_no_lease]";
        for (status, policy, error, expected) in [
            ("exited", "always", ours, true),
            ("exited", "unless-stopped", "plugin \"trunkline-macvlan\" not found", true),
            ("exited", "no", ours, false),
            ("created", "always", ours, false),
            ("exited", "always", "", false),
            ("exited", "always", "error mounting /srv/trunkline: no such file or directory", false),
        ] {
            let state = json!({ "Status": status, "Error": error, "Health": null });
            let details = json!({ "State": state, "HostConfig": { "RestartPolicy": { "Name": policy } } });
            let details: ContainerDetails = serde_json::from_value(details).unwrap();
            assert_eq!(details.attach_error().is_some(), expected, "{status} {policy} {error}");
        }
    }
}
