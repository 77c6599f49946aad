//! CNI results (specification section 5) in the format of each supported version.

use std::net::IpAddr;

use ipnet::IpNet;
use model::EndpointRoute;
use model::view::{EgressView, EndpointView};
use serde::{Deserialize, Serialize};

use crate::{Error, Version};

/// A CNI result, also used to parse `prevResult`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Output {
    /// The CNI version that this result conforms to.
    pub cni_version: String,
    /// The interfaces created by the plugin chain, both in the container and on the host.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub interfaces: Vec<Interface>,
    /// The assigned IP addresses.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub ips: Vec<Ip>,
    /// The routes added in the container.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    /// The container's DNS settings.
    #[serde(deserialize_with = "or_default")]
    pub dns: Dns,
}

/// A network interface in a CNI result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interface {
    /// The interface name.
    #[serde(default)]
    pub name: String,
    /// The interface's MAC address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac: Option<String>,
    /// The MTU in bytes (since CNI 1.1.0).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    /// Path of the interface's network namespace, or `None` for a host interface.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<String>,
    /// The interface's socket path, preserved from other plugins (since CNI 1.1.0).
    #[serde(rename = "socketPath", default, skip_serializing_if = "Option::is_none")]
    pub socket_path: Option<String>,
    /// The interface's PCI device ID, preserved from other plugins (since CNI 1.1.0).
    #[serde(rename = "pciID", default, skip_serializing_if = "Option::is_none")]
    pub pci_id: Option<String>,
}

/// An IP address assignment in a CNI result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ip {
    /// The IP version, `"4"` or `"6"` (removed in CNI 1.0.0).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The IP address in CIDR notation.
    #[serde(default)]
    pub address: String,
    /// The gateway for this address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<String>,
    /// Index of the address's interface in [`Output::interfaces`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<usize>,
}

/// A route in a CNI result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The destination prefix.
    #[serde(default)]
    pub dst: String,
    /// The next hop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gw: Option<String>,
    /// The route MTU in bytes (since CNI 1.1.0).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<i64>,
    /// The advertised TCP MSS in bytes (since CNI 1.1.0).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advmss: Option<i64>,
    /// The route metric (since CNI 1.1.0).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u32>,
    /// The routing table ID (since CNI 1.1.0).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<i64>,
    /// The route scope (since CNI 1.1.0).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<i64>,
}

/// DNS settings in a CNI configuration or result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Dns {
    /// DNS server addresses.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub nameservers: Vec<String>,
    /// The local domain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// Search domains.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub search: Vec<String>,
    /// Resolver options, as in resolv.conf(5).
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
}

/// Deserializes `null` as the default value.
fn or_default<'de, D, T>(from: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Option::deserialize(from).map(Option::unwrap_or_default)
}

/// Builds an ADD result by appending `endpoint` to the previous plugin's result.
pub fn output(
    version: Version,
    previous: Option<Output>,
    endpoint: &EndpointView,
    ifname: &str,
    sandbox: &str,
    dns: Dns,
) -> Output {
    let mut output = previous.unwrap_or_default();
    let link = Interface {
        name: endpoint.link.clone().unwrap_or_else(|| ifname.to_owned()),
        mac: endpoint.link_mac.or(endpoint.mac).map(|mac| mac.to_string()),
        mtu: endpoint.mtu,
        sandbox: Some(sandbox.to_owned()),
        ..Interface::default()
    };
    output.add(link, &endpoint.addresses, &endpoint.gateways, &endpoint.routes);

    // List the egress interface last, because container runtimes treat the first address as the primary one.
    if let Some(EgressView { link: Some(name), mac, mtu, addresses, routes }) = &endpoint.egress {
        let name = name.clone();
        let mac = mac.map(|mac| mac.to_string());
        let sandbox = Some(sandbox.to_owned());
        let gateways: Vec<IpAddr> = routes.iter().filter_map(|route| route.gateway).collect();
        output.add(Interface { name, mac, mtu: *mtu, sandbox, ..Interface::default() }, addresses, &gateways, routes);
    }

    if dns != Dns::default() {
        output.dns = dns;
    }
    output.into_version(version)
}

/// The result format of CNI 0.1.0 and 0.2.0, which has one address per family.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LegacyOutput<'a> {
    cni_version: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    ip4: Option<LegacyIp<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ip6: Option<LegacyIp<'a>>,
    dns: &'a Dns,
}

#[derive(Serialize)]
struct LegacyIp<'a> {
    ip: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    gateway: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    routes: Vec<&'a Route>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Family {
    V4,
    V6,
}

impl Family {
    fn of(address: &str) -> Self {
        if address.contains(':') { Self::V6 } else { Self::V4 }
    }
}

impl<'a> LegacyIp<'a> {
    /// Returns the first address and all routes of one family.
    fn of(output: &'a Output, family: Family) -> Option<Self> {
        let ip = output.ips.iter().find(|ip| Family::of(&ip.address) == family)?;
        let routes = output.routes.iter().filter(|route| Family::of(&route.dst) == family).collect();
        Some(Self { ip: &ip.address, gateway: ip.gateway.as_deref(), routes })
    }
}

/// Serializes a result in the format of `version`.
///
/// # Errors
/// Returns [`Error::Internal`] if serialization fails, which is not expected for these types.
pub fn text(version: Version, output: &Output) -> Result<String, Error> {
    let written = if version < Version::V030 {
        let ip4 = LegacyIp::of(output, Family::V4);
        let ip6 = LegacyIp::of(output, Family::V6);
        serde_json::to_string(&LegacyOutput { cni_version: &output.cni_version, ip4, ip6, dns: &output.dns })
    } else {
        serde_json::to_string(output)
    };
    written.map_err(|error| Error::Internal(error.to_string()))
}

/// Returns the gateway in the subnet of `address`, or else one of the same family that is outside all `addresses`.
fn gateway_for(address: &IpNet, addresses: &[IpNet], gateways: &[IpAddr]) -> Option<IpAddr> {
    if let Some(gateway) = gateways.iter().find(|gateway| address.contains(*gateway)) {
        return Some(*gateway);
    }
    gateways
        .iter()
        .copied()
        .filter(|gateway| !addresses.iter().any(|other| other.contains(gateway)))
        .find(|gateway| gateway.is_ipv6() == address.addr().is_ipv6())
}

impl Output {
    /// Appends an interface with its addresses and routes.
    fn add(&mut self, link: Interface, addresses: &[IpNet], gateways: &[IpAddr], routes: &[EndpointRoute]) {
        let index = self.interfaces.len();
        self.interfaces.push(link);

        self.ips.extend(addresses.iter().map(|address| Ip {
            version: None,
            address: address.to_string(),
            gateway: gateway_for(address, addresses, gateways).map(|gateway| gateway.to_string()),
            interface: Some(index),
        }));
        self.routes.extend(routes.iter().map(|route| Route {
            dst: route.destination.to_string(),
            gw: route.gateway.map(|gateway| gateway.to_string()),
            priority: route.metric,
            mtu: route.settings.mtu.map(i64::from),
            advmss: route.settings.advmss.map(i64::from),
            table: route.settings.table.map(i64::from),
            ..Route::default()
        }));
    }

    /// Adds the fields that `version` requires and removes those that it does not support.
    fn into_version(mut self, version: Version) -> Self {
        version.as_str().clone_into(&mut self.cni_version);
        for ip in &mut self.ips {
            let family = match Family::of(&ip.address) {
                Family::V4 => "4",
                Family::V6 => "6",
            };
            ip.version = (version < Version::V100).then(|| family.to_owned());
        }

        if version < Version::V110 {
            for interface in &mut self.interfaces {
                interface.mtu = None;
                interface.socket_path = None;
                interface.pci_id = None;
            }
            for Route { dst, gw, .. } in std::mem::take(&mut self.routes) {
                self.routes.push(Route { dst, gw, ..Route::default() });
            }
        }
        self
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use model::view::Health;
    use model::{EndpointId, HostId, NamespaceId, NetworkId, Timestamp};

    use super::*;

    /// Returns a dual-stack endpoint on `eth0`.
    pub(crate) fn endpoint() -> EndpointView {
        EndpointView {
            id: EndpointId::from_entropy([1; 32]),
            name: "c1".into(),
            aliases: Vec::new(),
            labels: Default::default(),
            mdns_names: Vec::new(),
            secret_labels: Default::default(),
            identity_unknown: false,
            exposed: None,
            web_port: None,
            internet_ports: None,
            private_ports: Vec::new(),
            not_ready: false,
            has_web_port_option: false,
            container: model::Container::default(),
            network_id: NetworkId::from_entropy([2; 32]),
            network: "n".into(),
            addresses: vec!["10.0.0.5/24".parse().unwrap(), "fd00::5/64".parse().unwrap()],
            floating_ips: Vec::new(),
            mac: Some("02:42:0a:00:00:05".parse().unwrap()),
            host: HostId::from_entropy([3; 32]),
            host_name: None,
            locator: None,
            path: "/n".into(),
            namespace: NamespaceId { device: 4, inode: 5, boot: "b".into(), user: None },
            sandbox: None,
            owner: Some(crate::request::owner("c1", "eth0")),
            gateways: vec!["10.0.0.1".parse().unwrap()],
            name_servers: Vec::new(),
            resolver: model::Resolver::default(),
            routes: vec![EndpointRoute {
                destination: "0.0.0.0/0".parse().unwrap(),
                gateway: Some("10.0.0.1".parse().unwrap()),
                metric: Some(100),
                settings: Default::default(),
            }],
            link: Some("eth0".into()),
            link_mac: Some("02:42:0a:00:00:05".parse().unwrap()),
            mtu: Some(1400),
            bandwidth: model::Bandwidth::default(),
            published: Vec::new(),
            egress: None,
            policy: None,
            lease: None,
            advertised: Vec::new(),
            lease6: None,
            health: Health::Ready,
            created: Timestamp(0),
        }
    }

    fn written(version: Version, previous: Option<&str>) -> serde_json::Value {
        let previous = previous.map(|text| serde_json::from_str(text).unwrap());
        serde_json::to_value(output(version, previous, &endpoint(), "eth0", "/n", Dns::default())).unwrap()
    }

    #[test]
    fn legacy_result_has_one_address_per_family() {
        let output = output(Version::V010, None, &endpoint(), "eth0", "/n", Dns::default());
        let written: serde_json::Value = serde_json::from_str(&text(Version::V010, &output).unwrap()).unwrap();
        let expected = serde_json::json!({
            "cniVersion": "0.1.0",
            "ip4": { "ip": "10.0.0.5/24", "gateway": "10.0.0.1", "routes": [{ "dst": "0.0.0.0/0", "gw": "10.0.0.1" }] },
            "ip6": { "ip": "fd00::5/64" },
            "dns": {},
        });
        assert_eq!(written, expected);
    }

    #[test]
    fn result_fields_depend_on_version() {
        let newest = written(Version::V110, None);
        let expected = serde_json::json!({
            "cniVersion": "1.1.0",
            "interfaces": [{ "name": "eth0", "mac": "02:42:0a:00:00:05", "mtu": 1400, "sandbox": "/n" }],
            "ips": [
                { "address": "10.0.0.5/24", "gateway": "10.0.0.1", "interface": 0 },
                { "address": "fd00::5/64", "interface": 0 },
            ],
            "routes": [{ "dst": "0.0.0.0/0", "gw": "10.0.0.1", "priority": 100 }],
            "dns": {},
        });
        assert_eq!(newest, expected);
        let older = written(Version::V100, None);
        assert_eq!(older["interfaces"][0].get("mtu"), None);
        assert_eq!(older["routes"][0].get("priority"), None);
        assert_eq!(older["ips"][0].get("version"), None);
        for version in [Version::V030, Version::V031, Version::V040] {
            let old = written(version, None);
            assert_eq!(old["cniVersion"], version.as_str());
            assert_eq!((&old["ips"][0]["version"], &old["ips"][1]["version"]), (&"4".into(), &"6".into()));
        }
    }

    #[test]
    fn overlay_egress_interface_is_listed_last() {
        let mut endpoint = endpoint();
        let gateway = Some("172.18.0.1".parse().unwrap());
        endpoint.routes.clear();
        endpoint.egress = Some(EgressView {
            link: Some("eth1".into()),
            mac: Some("02:42:ac:12:00:02".parse().unwrap()),
            mtu: Some(1500),
            addresses: vec!["172.18.0.2/16".parse().unwrap()],
            routes: vec![EndpointRoute {
                destination: "0.0.0.0/0".parse().unwrap(),
                gateway,
                metric: None,
                settings: Default::default(),
            }],
        });
        let result = output(Version::V110, None, &endpoint, "eth0", "/n", Dns::default());
        let result = serde_json::to_value(result).unwrap();
        let link = serde_json::json!({ "name": "eth1", "mac": "02:42:ac:12:00:02", "mtu": 1500, "sandbox": "/n" });
        assert_eq!(result["interfaces"][1], link);
        let address = serde_json::json!({ "address": "172.18.0.2/16", "gateway": "172.18.0.1", "interface": 1 });
        assert_eq!(result["ips"][2], address);
        assert_eq!(result["routes"], serde_json::json!([{ "dst": "0.0.0.0/0", "gw": "172.18.0.1" }]));
        // An egress interface is omitted if the daemon has not yet observed its name.
        endpoint.egress.as_mut().unwrap().link = None;
        let result = output(Version::V110, None, &endpoint, "eth0", "/n", Dns::default());
        assert_eq!((result.interfaces.len(), result.ips.len()), (1, 2));
    }

    #[test]
    fn result_preserves_prev_result() {
        let previous = r#"{"cniVersion": "1.0.0", "interfaces": [{"name": "br0"}, {"name": "lo", "sandbox": "/n"}],
            "ips": [{"address": "127.0.0.1/8", "interface": 1}], "routes": null,
            "dns": {"nameservers": ["10.0.0.1"]}}"#;
        let merged = written(Version::V100, Some(previous));
        assert_eq!(merged["interfaces"].as_array().unwrap().len(), 3);
        assert_eq!((&merged["ips"][0]["interface"], &merged["ips"][1]["interface"]), (&1.into(), &2.into()));
        assert_eq!(merged["dns"]["nameservers"][0], "10.0.0.1");
    }
}
