//! Tests networks whose gateway is a container.

use model::request::EndpointSpec;
use model::{ErrorCode, FindingCode, NetworkSpec};
use testkit::until;
use trunkline_engine::{DOCKER_IPAM_LABEL, RuntimeNetwork};

use crate::assert_error;
use crate::fixture::audit::audit;
use crate::fixture::cluster::Cluster;
use crate::fixture::{TestEngine, spec};

fn private(options: &[(&str, &str)]) -> NetworkSpec {
    NetworkSpec { internal: true, ..spec("overlay", "n", &["10.9.0.0/29"], options) }
}

#[test]
fn gateway_moves_between_hosts_and_its_address_is_never_allocated() {
    let cluster = Cluster::new(2);
    let [near, far] = &cluster.hosts[..] else { unreachable!() };
    near.engine().create_network(&private(&[("via", "10.9.0.2")])).unwrap();
    cluster.await_network("n");
    let clients = Vec::from_iter((0..6).filter_map(|n| near.attach("n", &format!("c{n}")).ok()));
    assert_eq!(clients.len(), 4);
    assert_eq!(clients[0].routes[0].gateway, "10.9.0.2".parse().ok());
    let is_missing = || audit(&near.engine()).iter().any(|it| it.code == FindingCode::GatewayContainerMissing);
    for host in [far, near, far] {
        until!(is_missing());
        cluster.await_sync();
        let request = EndpointSpec { ip: Some("10.9.0.2".into()), ..EndpointSpec::default() };
        let gateway = host.attach_as("n", "vpn", request).unwrap();
        assert_eq!(gateway.routes, []);
        until!(!is_missing());
        cluster.converge("n");
        host.detach("n", "vpn").unwrap();
    }
}

#[test]
fn docker_network_must_be_internal_and_use_trunklines_ipam() {
    let fixture = TestEngine::new();
    fixture.create(&private(&[("via", "10.9.0.2")])).unwrap();
    let bind = |spec| {
        fixture.engine.runtimes().bind_network(&RuntimeNetwork {
            id: "d".repeat(64),
            existing: Some("n".into()),
            spec,
            creation: None,
        })
    };
    let external = NetworkSpec { internal: false, ..private(&[]) };
    assert_error(&bind(external).unwrap_err(), ErrorCode::InvalidOption, &["--internal"]);
    let dockers = NetworkSpec { labels: [(DOCKER_IPAM_LABEL.into(), "default".into())].into(), ..private(&[]) };
    assert_error(&bind(dockers).unwrap_err(), ErrorCode::InvalidOption, &["--ipam-driver trunkline"]);
    bind(private(&[])).unwrap();
}
