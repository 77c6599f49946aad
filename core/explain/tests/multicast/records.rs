//! The overlay `app`, which has the container `cN` on each host N from 0 to 2.

use std::net::IpAddr;

use ipnet::IpNet;
use model::view::{EndpointView, Health, NetworkView};
use model::{Driver, DriverKind, EndpointId, HostId, NamespaceId, NetworkId, Settings, Timestamp};

pub(crate) fn host(n: u8) -> HostId {
    HostId::from_entropy([n; 32])
}

pub(crate) fn vtep(n: u8) -> IpAddr {
    [192, 168, 0, n].into()
}

pub(crate) fn address(n: u8) -> IpNet {
    IpNet::new([10, 9, 0, 10 + n].into(), 24).unwrap()
}

fn endpoint(n: u8) -> EndpointView {
    EndpointView {
        id: EndpointId::from_entropy([n; 32]),
        name: format!("c{n}"),
        aliases: Vec::new(),
        mdns_names: Vec::new(),
        container: Default::default(),
        labels: Default::default(),
        secret_labels: Default::default(),
        identity_unknown: false,
        exposed: None,
        web_port: None,
        internet_ports: None,
        private_ports: Vec::new(),
        not_ready: false,
        has_web_port_option: false,
        network_id: NetworkId::from_entropy([9; 32]),
        network: "app".into(),
        addresses: vec![address(n)],
        floating_ips: Vec::new(),
        mac: None,
        host: host(n),
        host_name: None,
        locator: Some(vtep(n)),
        path: Default::default(),
        namespace: NamespaceId::default(),
        sandbox: None,
        owner: None,
        gateways: Vec::new(),
        routes: Vec::new(),
        name_servers: Vec::new(),
        resolver: Default::default(),
        link: None,
        link_mac: None,
        mtu: None,
        bandwidth: Default::default(),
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

pub(crate) fn network(multicast: bool) -> NetworkView {
    let settings = Settings {
        driver: Driver::Overlay { peers: Default::default(), port: 4789, resolution: Default::default() },
        mtu: None,
        mac: Default::default(),
        host_access: false,
        advertise: model::Advertise { count: 0, interval_ms: 1000 },
        accept_ra: false,
        dad: false,
        internal: false,
        probe: false,
        dhcp: false,
        dhcp_client: Default::default(),
        dns: false,
        mdns: false,
        failover: false,
        floating_ips: Vec::new(),
        routers: Vec::new(),
        multicast,
        multicast_route: true,
        via: Vec::new(),
        export_routes: false,
        broadcast_queue: None,
        bandwidth: Default::default(),
        encrypted: false,
        guard: false,
    };
    NetworkView {
        id: endpoint(0).network_id,
        name: "app".into(),
        driver: DriverKind::Overlay,
        scope: "global".into(),
        parent: String::new(),
        vni: None,
        vtep: None,
        netns: None,
        multicast: None,
        warnings: Vec::new(),
        peers: 2,
        parent_provisioned: false,
        settings,
        subnets: Vec::new(),
        ipv6: false,
        internal: false,
        labels: Default::default(),
        options: Default::default(),
        host_addresses: Vec::new(),
        remote_host_addresses: Default::default(),
        kept_addresses: Vec::new(),
        remembered_addresses: Vec::new(),
        name_servers: Vec::new(),
        endpoints: (0..3).map(endpoint).collect(),
        health: Health::Ready,
        created: Timestamp(0),
    }
}
