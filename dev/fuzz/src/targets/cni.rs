//! Fuzzes the inputs of the CNI plugin.

use ::cni::config::Config;
use ::cni::environment::Arguments;
use ::cni::result::{Output, output};
use ::cni::{Call, Environment, Error, Verb, Version, address, comparison, definition, request, resolv};
use cni_shim::configuration::Configuration;
use ipnet::IpNet;
use model::view::{EndpointView, Health};
use model::{EndpointId, HostId, NamespaceId, NetworkId, Timestamp};

use crate::message::assert_one_line;

fn check_message(error: &Error) {
    let json: serde_json::Value = serde_json::from_str(&error.json("1.1.0")).unwrap_or_default();
    let text = json["msg"].as_str().unwrap_or_default();
    assert_one_line(text);
}

fn checked<T>(result: Result<T, Error>) -> Option<T> {
    result.inspect_err(check_message).ok()
}

/// Fuzzes the translation of a CNI configuration into a network, an endpoint request and a result.
pub(super) fn config(input: &[u8]) {
    let Some(config) = checked(Config::read(input)) else { return };
    let version = checked(config.version());
    let request = Environment {
        verb: Verb::Add,
        container: "c".into(),
        netns: Some("/n".into()),
        ifname: "eth0".into(),
        arguments: config.args.as_ref().map(|_| "IP=10.0.0.9;MAC=02:00:00:00:00:09".into()).unwrap_or_default(),
    };
    let (Some(name), Some(asked)) = (checked(config.network_name()), checked(address::requested(&request, &config)))
    else {
        return;
    };
    let Some(defined) = checked(definition::definition(&config, &asked)) else { return };
    assert!(!name.is_empty(), "network name is empty");
    if let Some(definition) = &defined {
        assert_eq!(definition.name, name);
        assert!(definition.gateways.len() <= definition.subnets.len(), "{definition:?}");
        if let Ok(resolved) = definition.resolve() {
            assert_eq!(resolved.subnets.len(), definition.subnets.len());
        }
    }
    let _ = checked(request::endpoint_spec(&request, &config, &asked, defined.is_some()));
    let _ = checked(config.attached());
    if let (Some(version), Some(earlier)) = (version, checked(config.parse_prev_result())) {
        check_chained_result(&config, version, earlier);
    }
}

/// Checks that a chained result keeps the entries of `prevResult` and round-trips through JSON.
fn check_chained_result(config: &Config, version: Version, earlier: Option<Output>) {
    let before = earlier.clone().unwrap_or_default();
    let view = endpoint();
    let result = output(version, earlier, &view, "eth0", "/n", resolv::dns(config, Some(b"nameserver 10.0.0.1")));
    assert_eq!(result.interfaces.len(), before.interfaces.len() + 1);
    assert_eq!(result.ips.len(), before.ips.len() + view.addresses.len());
    let written = serde_json::to_vec(&result).unwrap_or_default();
    assert_eq!(serde_json::from_slice::<Output>(&written).ok().as_ref(), Some(&result));
    comparison::differences(&result, "eth0", "/n", &view, &[]);
}

fn endpoint() -> EndpointView {
    EndpointView {
        id: EndpointId::from_entropy([1; 32]),
        name: "c".into(),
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
        addresses: ["10.0.0.5/24", "fd00::5/64"].iter().filter_map(|text| text.parse::<IpNet>().ok()).collect(),
        floating_ips: Vec::new(),
        mac: None,
        host: HostId::from_entropy([3; 32]),
        host_name: None,
        locator: None,
        path: "/n".into(),
        namespace: NamespaceId { device: 4, inode: 5, boot: "b".into(), user: None },
        sandbox: None,
        owner: None,
        gateways: Vec::new(),
        routes: Vec::new(),
        name_servers: Vec::new(),
        resolver: model::Resolver::default(),
        link: Some("eth0".into()),
        link_mac: None,
        mtu: Some(1500),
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

/// Fuzzes a call as `trunkline-cni` forwards it. Newlines in the input represent NUL separators.
pub(super) fn environment(input: &[u8]) {
    let body: Vec<u8> = input.iter().map(|byte| if *byte == b'\n' { 0 } else { *byte }).collect();
    let Some(call) = checked(Call::read(&body)) else { return };
    assert!(body.ends_with(call.config), "parsed configuration is not part of the input");
    let Some(request) = checked(Environment::read(|name| call.variable(name))) else { return };
    let _ = checked(Arguments::read(&request.arguments));
    if matches!(request.verb, Verb::Add | Verb::Check | Verb::Del) {
        let config = Config { name: Some("n".into()), network: Some("n".into()), ..Config::default() };
        if let Some(spec) = checked(request::endpoint_spec(&request, &config, &[], false)) {
            assert!(model::Name::new(model::NameKind::Endpoint, &spec.name).is_ok(), "{}", spec.name);
        }
    }
}

/// Checks that the CNI shim and the daemon parse a configuration consistently.
pub(super) fn shim_config(input: &[u8]) {
    let shim_config = Configuration::read(input);
    let config = Config::read(input);
    match (shim_config, config) {
        (Ok(shim_config), Ok(config)) => {
            assert_eq!(shim_config.version, config.cni_version);
            assert_eq!(shim_config.socket.map(Into::into), config.socket);
        }
        (Err(error), config) => {
            assert!(config.is_err(), "the CNI shim rejected a valid configuration: {error}");
        }
        (Ok(_), Err(_)) => {}
    }
}

/// Fuzzes the shim's parser with complete and truncated HTTP responses.
pub(super) fn response(input: &[u8]) {
    match cni_shim::response::Response::read(input) {
        Ok(None) => {}
        Ok(Some(answer)) => {
            assert!(answer.body.end <= input.len(), "{answer:?}");
            assert!(answer.body.start <= answer.body.end, "{answer:?}");
            let truncated = cni_shim::response::Response::read(&input[..answer.body.end - 1]);
            assert!(
                matches!(truncated, Ok(None)),
                "truncated response parsed as {truncated:?}; full response: {answer:?}"
            );
            assert_eq!(cni_shim::response::Response::read(&input[..answer.body.end]).ok().flatten(), Some(answer));
        }
        Err(error) => {
            let text = error.json("ADD".as_ref(), "1.1.0");
            assert_one_line(&text);
        }
    }
}
