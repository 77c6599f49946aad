//! What a container runtime tells a CNI plugin.

use crate::message::one_line;
use ::cni::config::Config;
use ::cni::environment::Arguments;
use ::cni::result::{Output, output};
use ::cni::{Call, Environment, Error, Verb, Version, address, comparison, definition, resolv, wish};
use ipnet::IpNet;
use model::view::{EndpointView, Health};
use model::{EndpointId, HostId, NamespaceId, NetworkId, Timestamp};
use relay::configuration::Configuration;

fn refused(error: &Error) {
    let told: serde_json::Value = serde_json::from_str(&error.json("1.1.0")).unwrap_or_default();
    let text = told["msg"].as_str().unwrap_or_default();
    one_line(text);
}

fn told<T>(result: Result<T, Error>) -> Option<T> {
    result.inspect_err(refused).ok()
}

/// A configuration: the network, the endpoint, and the result after an earlier one.
pub(super) fn config(input: &[u8]) {
    let Some(config) = told(Config::read(input)) else { return };
    let version = told(config.version());
    let request = Environment {
        verb: Verb::Add,
        container: "c".into(),
        netns: Some("/n".into()),
        ifname: "eth0".into(),
        arguments: config.args.as_ref().map(|_| "IP=10.0.0.9;MAC=02:00:00:00:00:09".into()).unwrap_or_default(),
    };
    let (Some(name), Some(asked)) = (told(config.network_name()), told(address::asked(&request, &config))) else {
        return;
    };
    let Some(defined) = told(definition::definition(&config, &asked)) else { return };
    assert!(!name.is_empty(), "network name is empty");
    if let Some(definition) = &defined {
        assert_eq!(definition.name, name);
        assert!(definition.ip_ranges.len() <= definition.subnets.len(), "{definition:?}");
        assert!(definition.gateways.len() <= definition.subnets.len(), "{definition:?}");
        if let Ok(resolved) = definition.resolve() {
            assert_eq!(resolved.subnets.len(), definition.subnets.len());
        }
    }
    let _ = told(wish::wish(&request, &config, &asked, defined.is_some()));
    let _ = told(config.attached());
    if let (Some(version), Some(earlier)) = (version, told(config.earlier())) {
        follow(&config, version, earlier);
    }
}

/// The result after an earlier one keeps what was there, and reads as it was written.
fn follow(config: &Config, version: Version, earlier: Option<Output>) {
    let (before, seen) = (earlier.clone().unwrap_or_default(), endpoint());
    let made = output(version, earlier, &seen, "eth0", "/n", resolv::dns(config, Some("nameserver 10.0.0.1")));
    assert_eq!(made.interfaces.len(), before.interfaces.len() + 1);
    assert_eq!(made.ips.len(), before.ips.len() + seen.addresses.len());
    let written = serde_json::to_vec(&made).unwrap_or_default();
    assert_eq!(serde_json::from_slice::<Output>(&written).ok().as_ref(), Some(&made));
    comparison::differences(&made, "eth0", "/n", &seen, &[]);
}

fn endpoint() -> EndpointView {
    EndpointView {
        id: EndpointId::from_entropy([1; 32]),
        name: "c".into(),
        aliases: Vec::new(),
        network_id: NetworkId::from_entropy([2; 32]),
        network: "n".into(),
        addresses: ["10.0.0.5/24", "fd00::5/64"].iter().filter_map(|text| text.parse::<IpNet>().ok()).collect(),
        mac: None,
        host: HostId::from_entropy([3; 32]),
        host_name: None,
        locator: None,
        path: "/n".into(),
        namespace: NamespaceId { device: 4, inode: 5, boot: "b".into() },
        sandbox: None,
        owner: None,
        gateways: Vec::new(),
        routes: Vec::new(),
        name_servers: Vec::new(),
        link: Some("eth0".into()),
        link_mac: None,
        mtu: Some(1500),
        published: Vec::new(),
        way_out: None,
        lease: None,
        advertised: Vec::new(),
        lease6: None,
        health: Health::Ready,
        created: Timestamp(0),
    }
}

/// A call, as `trunkline-cni` hands it on; a line's end stands for a NUL.
pub(super) fn environment(input: &[u8]) {
    let body: Vec<u8> = input.iter().map(|byte| if *byte == b'\n' { 0 } else { *byte }).collect();
    let Some(call) = told(Call::read(&body)) else { return };
    assert!(body.ends_with(call.config), "parsed configuration is not part of the input");
    let Some(request) = told(Environment::read(|name| call.variable(name))) else { return };
    let _ = told(Arguments::read(&request.arguments));
    if matches!(request.verb, Verb::Add | Verb::Check | Verb::Del) {
        let config = Config { name: Some("n".into()), network: Some("n".into()), ..Config::default() };
        if let Some(wish) = told(wish::wish(&request, &config, &[], false)) {
            assert!(model::Name::new(model::NameKind::Endpoint, &wish.name).is_ok(), "{}", wish.name);
        }
    }
}

/// What the program that runtimes start reads of a configuration: nothing that the daemon would read otherwise.
pub(super) fn way(input: &[u8]) {
    let (way, config) = (Configuration::read(input), Config::read(input));
    match (way, config) {
        (Ok(way), Ok(config)) => {
            assert_eq!(way.version, config.cni_version);
            assert_eq!(way.socket.map(Into::into), config.socket);
        }
        (Err(error), config) => {
            assert!(config.is_err(), "the CNI shim rejected a valid configuration: {error}");
        }
        (Ok(_), Err(_)) => {}
    }
}

/// The daemon's answer, however much of it is here.
pub(super) fn answer(input: &[u8]) {
    match relay::answer::Answer::read(input) {
        Ok(None) => {}
        Ok(Some(answer)) => {
            assert!(answer.body.end <= input.len() && answer.body.start <= answer.body.end, "{answer:?}");
            let less = relay::answer::Answer::read(&input[..answer.body.end - 1]);
            assert!(matches!(less, Ok(None)), "truncated response parsed as {less:?}; full response: {answer:?}");
            assert_eq!(relay::answer::Answer::read(&input[..answer.body.end]).ok().flatten(), Some(answer));
        }
        Err(error) => {
            let text = error.json(b"ADD", "1.1.0");
            one_line(&text);
        }
    }
}
