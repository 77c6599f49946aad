//! The CNI network configuration (specification section 1), including fields from the reference plugins and
//! whereabouts.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};

use crate::environment::NAME_RULE;
use crate::result::{Dns, Output};
use crate::{Error, Version, delegate, environment, keys};

/// A CNI network configuration.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    /// The CNI specification version, not yet validated.
    pub cni_version: Option<String>,
    /// The container runtime's name for the network.
    pub name: Option<String>,
    /// Overrides the path of the daemon's socket.
    pub socket: Option<PathBuf>,
    /// An existing Trunkline network to join. If unset, this configuration defines the network.
    pub network: Option<String>,
    /// The network driver: `macvlan`, `ipvlan` or `overlay`. If unset, it is inferred from `mode`.
    pub driver: Option<String>,
    /// The parent interface, which defaults to `auto`.
    pub master: Option<String>,
    /// The macvlan or ipvlan mode.
    pub mode: Option<String>,
    /// The VLAN ID to use on the parent interface.
    pub vlan: Option<u32>,
    /// Alias for `vlan`, as used by the reference `vlan` plugin.
    pub vlan_id: Option<u32>,
    /// The MTU in bytes. Zero selects the parent's MTU.
    pub mtu: Option<u32>,
    /// A static MAC address for the container's interface.
    pub mac: Option<String>,
    /// Whether the network is internal (has no egress).
    pub internal: Option<bool>,
    /// Additional driver options, as accepted by `trunkline network create -o`.
    pub options: Option<BTreeMap<String, String>>,
    /// An unsupported option of the reference plugins. A value of `true` is rejected.
    pub link_in_container: Option<bool>,
    /// The length of a macvlan interface's broadcast queue. Zero selects the kernel's default.
    pub bcqueuelen: Option<u32>,
    /// IP address management settings.
    pub ipam: Option<Ipam>,
    /// DNS settings to return in the result.
    pub dns: Option<Dns>,
    /// Capability arguments inserted by the container runtime.
    pub runtime_config: Option<RuntimeConfig>,
    /// User-supplied arguments (see CNI's `CONVENTIONS.md`).
    pub args: Option<Args>,
    /// The result of the previous plugin in the chain, or of the original ADD.
    pub prev_result: Option<Value>,
    /// The attachments that GC must preserve. `Some(None)` represents an explicit `null`.
    #[serde(rename = "cni.dev/valid-attachments", default, deserialize_with = "present")]
    pub valid_attachments: Option<Option<Vec<Attachment>>>,
    /// The name that early CNI libraries used for `valid_attachments`.
    #[serde(rename = "cni.dev/attachments", default, deserialize_with = "present")]
    pub attachments: Option<Option<Vec<Attachment>>>,
    /// Paths of unrecognized fields that are not known to be safe to ignore.
    #[serde(skip)]
    pub unknown: Vec<String>,
}

/// The `ipam` section, which accepts the fields of the host-local, static and whereabouts plugins.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ipam {
    /// The IPAM type: `dhcp`, `host-local`, `static`, `whereabouts`, `trunkline` or the name of another plugin.
    #[serde(rename = "type")]
    pub kind: Option<String>,
    /// A single range specified directly in the `ipam` section.
    #[serde(flatten)]
    pub range: Range,
    /// Range sets in host-local format. The container gets one address from each set.
    pub ranges: Option<Vec<Vec<Range>>>,
    /// Ranges in whereabouts format. The container gets one address from each range.
    pub ip_ranges: Option<Vec<Range>>,
    /// Routes to add in the container.
    pub routes: Option<Vec<RouteConfig>>,
    /// Fixed addresses, in the format of the `static` plugin.
    pub addresses: Option<Vec<AddressConfig>>,
    /// DNS settings, in the format of the `static` plugin.
    pub dns: Option<Dns>,
    /// Path of a resolv.conf file to read DNS settings from.
    pub resolv_conf: Option<PathBuf>,
    /// The metric of the default route, in the format of the `dhcp` plugin.
    pub priority: Option<u32>,
    /// DHCP options to request from the server, in the format of the `dhcp` plugin.
    pub request: Option<Vec<DhcpOption>>,
    /// DHCP options to send to the server, in the format of the `dhcp` plugin.
    pub provide: Option<Vec<DhcpOption>>,
}

/// An entry in `ipam.request` or `ipam.provide`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DhcpOption {
    /// The option's name or number.
    pub option: String,
    /// The value to send.
    pub value: String,
    /// The key in `CNI_ARGS` whose value to send.
    pub from_arg: String,
    /// Whether to omit the options that are requested by default.
    pub skip_default: bool,
}

/// An allocation range in host-local or whereabouts format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Range {
    /// The subnet in CIDR notation (host-local format).
    pub subnet: Option<String>,
    /// A subnet, or a span such as `10.1.0.5-10.1.0.9/16` (whereabouts format). Host bits in a subnet are ignored.
    pub range: Option<String>,
    /// The first allocatable address.
    #[serde(alias = "range_start")]
    pub range_start: Option<String>,
    /// The last allocatable address.
    #[serde(alias = "range_end")]
    pub range_end: Option<String>,
    /// Prefixes to exclude from allocation (whereabouts format).
    pub exclude: Option<Vec<String>>,
    /// The gateway address. It defaults to the first host address with `subnet`, and has no default with `range`.
    pub gateway: Option<String>,
}

/// An entry in `ipam.routes`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RouteConfig {
    /// The destination prefix.
    pub dst: Option<String>,
    /// The next hop, which defaults to the subnet's gateway.
    pub gw: Option<String>,
    /// The route metric.
    pub priority: Option<u32>,
    /// The path MTU in bytes. Zero selects the default.
    pub mtu: Option<u16>,
    /// The advertised TCP MSS in bytes. Zero selects the default.
    pub advmss: Option<u16>,
    /// The routing table ID. Zero selects the main table.
    pub table: Option<u32>,
    /// The route scope: 0 (global) or 253 (link).
    pub scope: Option<u8>,
}

/// An entry in `ipam.addresses`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct AddressConfig {
    /// The IP address in CIDR notation.
    pub address: Option<String>,
    /// The gateway for this address.
    pub gateway: Option<String>,
}

/// Capability arguments inserted by the container runtime (see CNI's `CONVENTIONS.md`).
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RuntimeConfig {
    /// Requested static IP addresses.
    pub ips: Option<Vec<String>>,
    /// The requested MAC address.
    pub mac: Option<String>,
    /// Range sets, which are placed before those in the `ipam` section.
    pub ip_ranges: Option<Vec<Vec<Range>>>,
    /// Bandwidth limits.
    pub bandwidth: Option<RuntimeBandwidth>,
    /// DNS settings, which override those in the configuration.
    pub dns: Option<RuntimeDns>,
    /// Additional DNS names for the container.
    pub aliases: Option<Vec<String>>,
    /// Ports to publish.
    pub port_mappings: Option<Vec<PortMapping>>,
}

/// One argument of the `portMappings` capability.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PortMapping {
    /// The port to which clients connect, or 0 if the port is not published.
    pub host_port: u16,
    /// The container's port.
    pub container_port: u16,
    /// `tcp`, `udp` or `sctp`, in any case. The default is TCP.
    pub protocol: String,
    /// The address to publish on, or an empty string for all addresses.
    #[serde(rename = "hostIP")]
    pub host_ip: String,
}

/// The arguments of the `bandwidth` capability. Zero means that a value is not set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RuntimeBandwidth {
    /// The rate of traffic to the container, in bits per second.
    pub ingress_rate: u64,
    /// The burst of traffic to the container, in bits.
    pub ingress_burst: u64,
    /// The rate of traffic from the container, in bits per second.
    pub egress_rate: u64,
    /// The burst of traffic from the container, in bits.
    pub egress_burst: u64,
}

/// The arguments of the `dns` capability.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct RuntimeDns {
    /// DNS server addresses.
    pub servers: Option<Vec<String>>,
    /// Search domains.
    pub searches: Option<Vec<String>>,
    /// Resolver options, as in resolv.conf(5).
    pub options: Option<Vec<String>>,
}

/// The `args` section of a configuration (see CNI's `CONVENTIONS.md`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Args {
    /// Well-known arguments shared by all plugins.
    pub cni: Option<CniArgs>,
}

/// The well-known arguments in `args.cni`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct CniArgs {
    /// Requested static IP addresses.
    pub ips: Option<Vec<String>>,
    /// The requested MAC address.
    pub mac: Option<String>,
    /// The endpoint's labels. They are validated only by ADD, so that a mistake cannot block DEL.
    pub labels: Option<Value>,
}

/// An attachment listed in a GC request.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Attachment {
    /// The container ID.
    #[serde(rename = "containerID")]
    pub container: String,
    /// The interface name inside the container.
    pub ifname: String,
}

fn invalid(reason: String) -> Error {
    Error::Decode { what: "the network configuration", reason }
}

fn object(text: &[u8]) -> Result<Map<String, Value>, Error> {
    match serde_json::from_slice(text) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(_) => Err(invalid("expected a JSON object".into())),
        Err(error) => Err(invalid(error.to_string())),
    }
}

/// Converts `value`, or names the field that has the wrong type.
fn decode<'de, T: Deserialize<'de>>(value: &'de Value) -> Result<T, String> {
    serde_path_to_error::deserialize(value).map_err(|error| match error.path().iter().next() {
        Some(_) => format!("field {error}"),
        None => error.to_string(),
    })
}

/// Deserializes a field as `Some` even if it is `null`, to distinguish it from a missing field.
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

impl Config {
    /// Parses a configuration, matching field names case-insensitively.
    ///
    /// # Errors
    /// Returns [`Error::Decode`] if the JSON is malformed or a field has the wrong type.
    pub fn read(text: &[u8]) -> Result<Self, Error> {
        Self::from_object(object(text)?)
    }

    /// Parses only `name` and `network`, so that DEL works even if the other fields have since become invalid.
    ///
    /// # Errors
    /// Returns [`Error::Decode`] if the JSON or either field is malformed.
    pub fn read_network(text: &[u8]) -> Result<Self, Error> {
        let mut object = object(text)?;
        object.retain(|key, _| key.eq_ignore_ascii_case("name") || key.eq_ignore_ascii_case("network"));
        Self::from_object(object)
    }

    fn from_object(mut object: Map<String, Value>) -> Result<Self, Error> {
        delegate::remove_plugin_fields(&mut object);
        let mut value = Value::Object(object);
        let unknown = keys::normalize(&mut value)?;
        // serde cannot name the fields of a flattened struct, so check those by themselves first.
        if value["ipam"].is_object() {
            decode::<BTreeMap<String, Range>>(&json!({ "ipam": value["ipam"] })).map_err(invalid)?;
        }
        let read = decode(&value).map_err(invalid)?;
        Ok(Self { unknown, ..read })
    }

    /// Returns whether a third-party IPAM plugin assigns the addresses.
    pub fn is_delegated(&self) -> bool {
        self.ipam.as_ref().and_then(|ipam| ipam.kind.as_deref()).is_some_and(delegate::is_third_party)
    }

    /// Returns the configuration's CNI version.
    ///
    /// # Errors
    /// Returns [`Error::Version`] if the version is unsupported.
    pub fn version(&self) -> Result<Version, Error> {
        Version::of(self.cni_version.as_deref())
    }

    /// Returns the name of the Trunkline network: `network` if set, and `name` otherwise.
    ///
    /// # Errors
    /// Returns [`Error::Config`] if `name` is missing or invalid.
    pub fn network_name(&self) -> Result<&str, Error> {
        let name = self.name.as_deref().unwrap_or_default();
        if name.is_empty() {
            return Err(Error::Config("name is missing".into()));
        }
        if !environment::is_name(name) {
            return Err(Error::Config(format!("invalid name {name:?}: {NAME_RULE}")));
        }
        Ok(self.network.as_deref().filter(|network| !network.is_empty()).unwrap_or(name))
    }

    /// Parses `prevResult`. Returns `None` if it is missing or `null`.
    ///
    /// # Errors
    /// Returns [`Error::Decode`] if it is malformed.
    pub fn parse_prev_result(&self) -> Result<Option<Output>, Error> {
        let Some(value) = self.prev_result.as_ref().filter(|value| !value.is_null()) else { return Ok(None) };
        decode(value).map(Some).map_err(|reason| Error::Decode { what: "prevResult", reason })
    }

    /// Returns the attachments that GC must preserve.
    ///
    /// # Errors
    /// Returns [`Error::Config`] if the list is missing, because treating it as empty would delete every attachment.
    pub fn attached(&self) -> Result<&[Attachment], Error> {
        let given = self.valid_attachments.as_ref().or(self.attachments.as_ref());
        let given = given.ok_or_else(|| Error::Config("GC requires cni.dev/valid-attachments".into()))?;
        Ok(given.as_deref().unwrap_or_default())
    }
}
