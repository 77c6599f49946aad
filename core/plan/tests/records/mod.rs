//! Builds the records and the observations that the planners take.

use std::collections::BTreeMap;

use model::{Attachment, Endpoint, EndpointInterface, NamespaceId, Network, NetworkId, NetworkSpec, Timestamp};
use trunkline_plan::{Advertised, LinkInfo, LinkPlan, ObservedKind, ObservedLink};

pub(crate) fn network(
    driver: &str,
    parent: &str,
    subnets: &[(&str, Option<&str>)],
    options: &[(&str, &str)],
    internal: bool,
) -> Network {
    let spec = NetworkSpec {
        name: "net1".into(),
        driver: driver.into(),
        subnets: subnets.iter().map(|(s, _)| (*s).to_owned()).collect(),
        gateways: subnets.iter().filter_map(|(_, g)| g.map(str::to_owned)).collect(),
        options: options.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect(),
        internal,
        ..NetworkSpec::default()
    };
    let resolved = spec.resolve().unwrap();
    Network {
        schema: 1,
        id: NetworkId::from_entropy([7; 32]),
        name: resolved.name,
        parent: parent.parse().ok(),
        settings: resolved.settings,
        subnets: resolved.subnets,
        labels: BTreeMap::new(),
        options: BTreeMap::new(),
        requires: Vec::new(),
        client: None,
        history: Default::default(),
        vni: resolved.vni,
        in_delete: false,
        created: Timestamp(0),
    }
}

pub(crate) fn endpoint(network: &Network, v4: Option<&str>, v6: Option<&str>) -> Endpoint {
    let namespace = NamespaceId { device: 4, inode: 5, boot: "b".into(), user: None };
    Endpoint {
        schema: 1,
        id: model::EndpointId::from_entropy([9; 32]),
        name: "e1".to_owned().try_into().unwrap(),
        network: network.id.clone(),
        ep_iface: EndpointInterface {
            addr: v4.map(|a| a.parse().unwrap()),
            addrv6: v6.map(|a| a.parse().unwrap()),
            secondary: Vec::new(),
            mac: Some("02:42:c0:a8:01:14".parse().unwrap()),
        },
        host: model::HostId::from_entropy([1; 32]),
        locator: None,
        egress: Vec::new(),
        attachment: Attachment { path: "/proc/1/ns/net".into(), namespace, process: None, sandbox: None },
        owner: None,
        ifname: None,
        routes: None,
        namespace_routes: Vec::new(),
        route_priority: 0,
        options: model::EndpointOptions::default(),
        mtu: None,
        published: Vec::new(),
        aliases: Vec::new(),
        container: model::Container::default(),
        fixed: false,
        static_mac: false,
        given_web_port: None,
        secret_labels: Default::default(),
        moved_from: None,
        fingerprint: 0,
        exposed: None,
        identified: false,
        not_ready: false,
        learned: Vec::new(),
        sysctls: Default::default(),
        created: Timestamp(0),
    }
}

pub(crate) fn observed(desired: &LinkPlan, kind: ObservedKind) -> ObservedLink {
    let info = LinkInfo {
        index: 2,
        name: "eth0".into(),
        kind,
        lower: Some(3),
        lower_elsewhere: true,
        master: None,
        mac: desired.link.mac,
        mtu: 1500,
        up: true,
        carrier: true,
        group: desired.link.tag.0,
        alias: Some(desired.link.alias.clone()),
    };
    observed_with(desired, info)
}

pub(crate) fn observed_with(desired: &LinkPlan, info: LinkInfo) -> ObservedLink {
    ObservedLink {
        info,
        master: None,
        port: None,
        neighbors: Vec::new(),
        sysctls: Vec::new(),
        addresses: desired.addresses.clone(),
        routes: desired.routes.clone(),
        advertised: Advertised::default(),
    }
}
