//! Translates a CNI request into an endpoint specification.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use model::request::EndpointSpec;
use model::{
    Container, EndpointOptions, EndpointRoute, Labels, Name, Owner, PortProtocol, PublishedPorts, RouteSettings,
    Runtime,
};
use serde_json::Value;

use crate::address::StaticAddress;
use crate::config::{Config, PortMapping, RouteConfig};
use crate::environment::Arguments;
use crate::{Environment, Error, definition, subnets};

/// `RT_SCOPE_LINK` and `RT_TABLE_MAIN` in linux/rtnetlink.h.
const LINK_SCOPE: u8 = 253;
const MAIN_TABLE: u32 = 254;

/// The parameters of the 64-bit FNV-1a hash.
const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// The label that holds the task group of a Nomad allocation.
const GROUP_LABEL: &str = "nomad.group";

/// Returns the owner key that identifies a CNI attachment.
pub fn owner(container: &str, ifname: &str) -> Owner {
    Owner { runtime: Runtime::Cni, container: container.to_owned(), ifname: ifname.to_owned() }
}

/// Builds the endpoint specification for an ADD request.
///
/// If the configuration `defines` the network, the endpoint gets only the configured routes, as with the reference
/// plugins. Overlay and DHCP networks keep their default routes unless `ipam.routes` is set.
///
/// # Errors
/// Fails if `CNI_ARGS`, the network name or a route is invalid or unsupported.
pub fn endpoint_spec(
    request: &Environment,
    config: &Config,
    requested: &[StaticAddress],
    defines: bool,
) -> Result<EndpointSpec, Error> {
    let arguments = Arguments::read(&request.arguments)?;
    let routes = config.ipam.as_ref().and_then(|ipam| ipam.routes.as_ref());
    let has_implicit_routes =
        config.driver.as_deref() == Some("overlay") || config.ipam.as_ref().is_some_and(definition::is_dhcp);
    let routes = match routes {
        Some(routes) => Some(routes.iter().enumerate().map(|(n, r)| route(n, r)).collect::<Result<_, _>>()?),
        None if defines && !has_implicit_routes => Some(Vec::new()),
        None => None,
    };

    let container = container(&request.container, &arguments);
    let mut spec = EndpointSpec {
        network: config.network_name()?.to_owned(),
        name: name(&request.container, &request.ifname),
        mac_address: mac(&arguments, config),
        ifname: Some(request.ifname.clone()),
        owner: Some(owner(&request.container, &request.ifname)),
        routes,
        aliases: aliases(&container, config),
        publish: published_ports(config)?,
        options: EndpointOptions {
            bandwidth: crate::bandwidth::requested(arguments.options.bandwidth, config)?,
            labels: labels(&arguments, config, &container)?,
            metric: config.ipam.as_ref().and_then(|ipam| ipam.priority).filter(|metric| *metric > 0),
            ..arguments.options
        },
        container,
        ..EndpointSpec::default()
    };

    spec.add_static_addresses(requested.iter().map(|requested| requested.address));
    spec.set_range_sets(&subnets::range_sets(config)?);
    Ok(spec)
}

/// Describes the Kubernetes pod, the Nomad allocation or nerdctl's container. A pod name takes precedence, because a
/// job can set one.
fn container(id: &str, arguments: &Arguments) -> Container {
    let field = |value: &Option<String>| value.as_deref().and_then(Container::sanitized_field);
    let pod_namespace = if is_podman(arguments) { None } else { field(&arguments.pod_namespace) };
    // A job can set the pod namespace too, but must not be able to pose as a member of another namespace.
    let namespace = field(&arguments.job_namespace).or(pod_namespace);

    let mut container = Container { id: Container::field(id), namespace, ..Container::default() };
    if let Some(pod) = &arguments.pod {
        container.name = Container::field(pod);
    } else if arguments.job.is_some() {
        container.name = field(&arguments.job);
        container.group = field(&arguments.job_group);
    } else {
        container.name = field(&arguments.hostname);
        container.hostname = field(&arguments.hostname);
    }
    container
}

/// Podman has no namespaces, and passes the container's name in place of one.
fn is_podman(arguments: &Arguments) -> bool {
    !arguments.has_pod_uid && arguments.pod.is_some() && arguments.pod_namespace == arguments.pod
}

/// Derives an endpoint name from the container ID, appending the interface name unless it is `eth0`.
fn name(container: &str, ifname: &str) -> String {
    let mut name = container.to_owned();
    if ifname != "eth0" {
        name.push('-');
        for c in ifname.chars() {
            let is_allowed = c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
            name.push(if is_allowed { c } else { '_' });
        }
    }
    if name.len() <= Name::MAX {
        return name;
    }

    // Truncate the name and append a 64-bit FNV-1a hash to keep it unique.
    let mut hash = FNV_OFFSET_BASIS;
    for byte in name.bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
    }
    let suffix = format!("-{hash:016x}");
    format!("{}{suffix}", &name[..Name::MAX - suffix.len()])
}

/// Returns the container's human-readable names: its pod or job name and any aliases from the container runtime.
fn aliases(container: &Container, config: &Config) -> Vec<String> {
    let mut aliases = Vec::new();
    if let Some(name) = &container.name {
        aliases.push(name.to_string());
    }
    if let Some(runtime) = &config.runtime_config
        && let Some(names) = &runtime.aliases
    {
        aliases.extend_from_slice(names);
    }
    aliases
}

/// Returns the ports of the `portMappings` capability.
fn published_ports(config: &Config) -> Result<Vec<PublishedPorts>, Error> {
    let mappings = config.runtime_config.as_ref().and_then(|runtime| runtime.port_mappings.as_deref());
    let mut published = Vec::new();
    for (n, mapping) in mappings.unwrap_or_default().iter().enumerate() {
        if mapping.host_port == 0 {
            continue;
        }
        let Some(ports) = port_mapping(mapping) else {
            return Err(Error::Config(format!(
                "runtimeConfig.portMappings[{n}]: expected a containerPort, the protocol tcp, udp or sctp, and an IP \
                 address or nothing as hostIP"
            )));
        };
        published.push(ports);
    }
    Ok(PublishedPorts::merged(published))
}

fn port_mapping(mapping: &PortMapping) -> Option<PublishedPorts> {
    let protocol =
        if mapping.protocol.is_empty() { PortProtocol::Tcp } else { mapping.protocol.to_lowercase().parse().ok()? };
    PublishedPorts::single(&mapping.host_ip, mapping.host_port, mapping.container_port, protocol)
}

/// Returns the labels from `CNI_ARGS` and `args.cni.labels`, which takes precedence.
fn labels(arguments: &Arguments, config: &Config, container: &Container) -> Result<Labels, Error> {
    let mut all: Vec<_> = (*arguments.options.labels).clone().into_iter().collect();
    let configured = config.args.as_ref().and_then(|args| args.cni.as_ref()).and_then(|cni| cni.labels.as_ref());
    if let Some(value) = configured {
        let pairs = parse_labels(value).ok_or_else(|| {
            Error::Config(r#"args.cni.labels: expected strings, as in [{"key": "app", "value": "db"}]"#.into())
        })?;
        all.extend(pairs);
    }
    if let Some(group) = &container.group {
        let group = group.to_string();
        if Labels::check(GROUP_LABEL, &group).is_ok() {
            all.push((GROUP_LABEL.to_owned(), group));
        }
    }
    let labels = Labels::new(all).map_err(|error| Error::Config(format!("args.cni.labels: {error}")))?;

    // Neither Podman nor Kubernetes passes a container's own labels. A pod can declare them instead.
    let is_declared = !labels.is_empty() || configured.is_some();
    if is_podman(arguments) || (arguments.has_pod_uid && !is_declared) {
        return Ok(labels.with_unknown());
    }
    Ok(labels)
}

/// Parses a list of `{"key": K, "value": V}`, as CNI's conventions define it, or a plain object.
fn parse_labels(value: &Value) -> Option<Vec<(String, String)>> {
    match value {
        Value::Array(items) => items.iter().map(parse_label_entry).collect(),
        Value::Object(object) => object.iter().map(|(key, value)| parse_label(key, value)).collect(),
        _ => None,
    }
}

fn parse_label_entry(entry: &Value) -> Option<(String, String)> {
    let key = entry["key"].as_str()?;
    parse_label(key, &entry["value"])
}

fn parse_label(key: &str, value: &Value) -> Option<(String, String)> {
    let value = value.as_str()?;
    Some((key.to_owned(), value.to_owned()))
}

/// Returns the first MAC address found in `runtimeConfig`, `args.cni`, `CNI_ARGS` or the top-level `mac` field.
fn mac(arguments: &Arguments, config: &Config) -> Option<String> {
    let runtime = config.runtime_config.as_ref().and_then(|r| r.mac.as_ref());
    let args = config.args.as_ref().and_then(|args| args.cni.as_ref()).and_then(|cni| cni.mac.as_ref());
    let mut sources = [runtime, args, arguments.mac.as_ref(), config.mac.as_ref()].into_iter().flatten();
    sources.find(|mac| !mac.is_empty()).cloned()
}

fn route(n: usize, route: &RouteConfig) -> Result<EndpointRoute, Error> {
    let text = route.dst.as_deref().unwrap_or_default();
    let destination = text
        .parse::<IpNet>()
        .map_err(|_| Error::Config(format!("ipam.routes[{n}].dst {text:?}: expected a prefix such as 0.0.0.0/0")))?;

    let gateway = match route.gw.as_deref() {
        None | Some("") => None,
        Some(text) => Some(route_gateway(n, text, destination)?),
    };
    let gateway = match route.scope.unwrap_or_default() {
        0 => gateway,
        // An unspecified gateway makes the route on-link.
        LINK_SCOPE if gateway.is_none_or(|gateway| gateway.is_unspecified()) => Some(match destination {
            IpNet::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpNet::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        }),
        scope => {
            let key = format!("ipam.routes[{n}].scope");
            let hint = "use 0, or 253 for a route without `gw`";
            return Err(Error::Unsupported { key, value: scope.to_string(), hint });
        }
    };

    let settings = RouteSettings {
        table: route.table.filter(|table| ![0, MAIN_TABLE].contains(table)),
        mtu: route.mtu.filter(|mtu| *mtu > 0),
        advmss: route.advmss.filter(|size| *size > 0),
    };
    Ok(EndpointRoute { destination: destination.trunc(), gateway, metric: route.priority, settings })
}

fn route_gateway(n: usize, text: &str, destination: IpNet) -> Result<IpAddr, Error> {
    match text.parse::<IpAddr>() {
        Ok(gateway) if gateway.is_ipv6() == destination.addr().is_ipv6() => Ok(gateway),
        _ => Err(Error::Config(format!(
            "ipam.routes[{n}].gw {text:?}: expected an IP address in the same family as {destination}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Verb;

    fn request(arguments: &str) -> Environment {
        Environment {
            verb: Verb::Add,
            container: "c1".into(),
            netns: Some("/n".into()),
            ifname: "eth0".into(),
            arguments: arguments.into(),
        }
    }

    fn read(arguments: &str, keys: &str) -> Result<EndpointSpec, Error> {
        let config = Config::read(format!(r#"{{"name": "n"{keys}}}"#).as_bytes())?;
        let request = request(arguments);
        endpoint_spec(&request, &config, &crate::address::requested(&request, &config)?, true)
    }

    #[test]
    fn labels_come_from_arguments_and_configuration() {
        let labels = |arguments, labels: &str| {
            let spec = read(arguments, &format!(r#", "args": {{"cni": {{"labels": {labels}}}}}"#));
            spec.map(|spec| spec.options.labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>())
        };
        assert_eq!(labels("label.a=1;label.b=1", r#"[{"key": "b", "value": "2"}]"#).unwrap(), ["a=1", "b=2"]);
        assert_eq!(labels("", r#"{"b": "2"}"#).unwrap(), ["b=2"]);
        let nomad = "NOMAD_JOB_ID=shop;NOMAD_GROUP_NAME=web;label.nomad.group=db";
        assert_eq!(labels(nomad, "null").unwrap(), ["nomad.group=web"]);
        for invalid in [r#""b=2""#, r#"[{"key": "b"}]"#, r#"{"b": 2}"#] {
            assert!(matches!(labels("", invalid), Err(Error::Config(_))), "{invalid}");
        }
    }

    #[test]
    fn address_and_mac_sources_follow_precedence() {
        let configured = r#", "mac": "02:00:00:00:00:01", "ipam": {"addresses": [{"address": "10.0.0.1/24"}]}"#;
        let args = r#", "args": {"cni": {"ips": ["10.0.0.3"], "mac": "02:00:00:00:00:03"}}"#;
        let runtime = r#", "runtimeConfig": {"ips": ["10.0.0.4/24", "fd00::4"], "mac": "02:00:00:00:00:04"}"#;
        let environment = "IP=10.0.0.2;MAC=02:00:00:00:00:02";
        for (arguments, keys, last) in [
            ("", configured.to_owned(), 1),
            (environment, configured.to_owned(), 2),
            (environment, format!("{configured}{args}"), 3),
            (environment, format!("{configured}{args}{runtime}"), 4),
        ] {
            let spec = read(arguments, &keys).unwrap();
            assert_eq!(spec.ip, Some(format!("10.0.0.{last}")));
            assert_eq!(spec.mac_address, Some(format!("02:00:00:00:00:0{last}")));
            assert_eq!(spec.ip6.is_some(), last == 4);
        }
        assert_eq!(read("", "").unwrap().ip, None);
        assert_eq!(read("IP=x", "").unwrap_err().code(), 7);
        assert_eq!(read("IP=10.0.0.1,10.0.0.2", "").unwrap().secondary_ips, ["10.0.0.2"]);
    }

    #[test]
    fn routes_are_parsed_and_validated() {
        let routes = |keys: &str| read("", &format!(r#", "ipam": {{"routes": {keys}}}"#)).map(|spec| spec.routes);
        let read_all = routes(r#"[{"dst": "0.0.0.0/0"}, {"dst": "10.9.1.1/16", "gw": "10.0.0.9", "priority": 7}]"#);
        let read_all = read_all.unwrap().unwrap();
        assert_eq!((read_all[0].destination.prefix_len(), read_all[0].gateway), (0, None));
        assert_eq!(read_all[1].destination.to_string(), "10.9.0.0/16");
        assert_eq!((read_all[1].gateway, read_all[1].metric), (Some("10.0.0.9".parse().unwrap()), Some(7)));
        for (keys, code) in [
            (r#"[{"gw": "10.0.0.1"}]"#, 7),
            (r#"[{"dst": "10.0.0.0/8", "gw": "fd00::1"}]"#, 7),
            (r#"[{"dst": "10.0.0.0/8", "scope": 254}]"#, 2),
            (r#"[{"dst": "10.0.0.0/8", "gw": "10.0.0.9", "scope": 253}]"#, 2),
        ] {
            assert_eq!(routes(keys).unwrap_err().code(), code, "{keys}");
        }
        // A network defined by the configuration has no implicit routes, but an existing network keeps its own.
        assert_eq!(read("", "").unwrap().routes, Some(Vec::new()));
        let config = Config::read(br#"{"name": "n", "network": "m"}"#).unwrap();
        assert_eq!(endpoint_spec(&request(""), &config, &[], false).unwrap().routes, None);
    }

    #[test]
    fn port_mappings_are_parsed_and_validated() {
        let ports = |list: &str| read("", &format!(r#", "runtimeConfig": {{"portMappings": [{list}]}}"#));
        // containerd capitalizes the keys.
        let valid = r#"{"HostPort": 53, "ContainerPort": 5353, "Protocol": "UDP", "HostIP": ""},
            {"hostPort": 80, "containerPort": 8080, "hostIP": "0.0.0.0"}, {"containerPort": 9}"#;
        let expected = ["0.0.0.0:80:8080", "53:5353/udp"].map(|text| text.parse().unwrap());
        assert_eq!(ports(valid).unwrap().publish, expected);
        for invalid in [r#"{"hostPort": 80}"#, r#"{"hostPort": 80, "containerPort": 80, "protocol": "icmp"}"#] {
            assert!(matches!(ports(invalid), Err(Error::Config(_))), "{invalid}");
        }
    }

    #[test]
    fn aliases_include_pod_name_and_runtime_aliases() {
        let keys = r#", "runtimeConfig": {"aliases": ["db", "primary"]}"#;
        assert_eq!(read("IgnoreUnknown=1;K8S_POD_NAME=web-0", keys).unwrap().aliases, ["web-0", "db", "primary"]);
        assert!(read("K8S_POD_NAME=", "").unwrap().aliases.is_empty());
    }

    #[test]
    fn container_is_named_after_pod_job_or_hostname() {
        let nomad = "NOMAD_JOB_ID=backup/periodic-17;NOMAD_GROUP_NAME=main;NOMAD_NAMESPACE=prod";
        for (arguments, expected) in [
            ("K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web-0".to_owned(), [Some("shop"), Some("web-0"), None]),
            ("K8S_POD_NAMESPACE=db;K8S_POD_NAME=db;K8S_POD_UID=1".to_owned(), [Some("db"), Some("db"), None]),
            ("K8S_POD_NAMESPACE=db;K8S_POD_NAME=db".to_owned(), [None, Some("db"), None]),
            ("NERDCTL_CNI_DHCP_HOSTNAME=web".to_owned(), [None, Some("web"), None]),
            (format!("{nomad};NERDCTL_CNI_DHCP_HOSTNAME=db"), [Some("prod"), Some("backup-periodic-17"), Some("main")]),
            (nomad.to_owned(), [Some("prod"), Some("backup-periodic-17"), Some("main")]),
            (format!("{nomad};K8S_POD_NAME=db"), [Some("prod"), Some("db"), None]),
            (format!("{nomad};K8S_POD_NAME=db;K8S_POD_NAMESPACE=bank"), [Some("prod"), Some("db"), None]),
        ] {
            let EndpointSpec { container: Container { namespace, name, group, .. }, aliases, .. } =
                read(&arguments, "").unwrap();
            assert_eq!([&namespace, &name, &group].map(|field| field.as_ref().map(Name::as_str)), expected);
            assert_eq!(aliases.first().map(String::as_str), expected[1]);
        }
    }

    #[test]
    fn endpoint_name_is_sanitized_and_truncated() {
        assert_eq!(name("c1", "eth0"), "c1");
        assert_eq!(name("c1", "net@1"), "c1-net_1");
        let long = ["a".repeat(200), format!("{}b", "a".repeat(199))].map(|container| name(&container, "eth0"));
        assert!(long.iter().all(|name| name.len() == Name::MAX));
        assert_ne!(long[0], long[1]);
    }
}
