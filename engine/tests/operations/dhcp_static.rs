//! Tests static addresses on networks whose other endpoints get leases.

use dhcp::fake::DhcpOption;
use model::ErrorCode;
use model::request::EndpointSpec;
use model::view::EndpointView;
use trunkline_engine::Error;

use crate::assert_error;
use crate::dhcp::{DHCP, join, with_dhcp_server};
use crate::fixture::{TestEngine, spec};

fn join_at(fixture: &TestEngine, name: &str, ip: &str) -> Result<EndpointView, Error> {
    fixture.sandbox(name);
    fixture.connect("n", name, EndpointSpec { name: name.into(), ip: Some(ip.into()), ..EndpointSpec::default() })
}

#[test]
fn static_address_gets_the_lans_settings_with_or_without_the_server() {
    for subnets in [&[][..], &["192.0.2.0/24"]] {
        let (mut fixture, server) = with_dhcp_server();
        server.lock().unwrap().options.push(DhcpOption::DomainNameServer(vec![[192, 0, 2, 2].into()]));
        fixture.create(&spec("macvlan", "n", subnets, DHCP)).unwrap();
        for name in ["first", "after-restart"] {
            let view = join_at(&fixture, name, "192.0.2.53").unwrap();
            assert_eq!((view.addresses[0].to_string(), view.lease), ("192.0.2.53/24".into(), None));
            let default = view.routes.iter().find(|route| route.destination.prefix_len() == 0).unwrap();
            assert_eq!(default.gateway, Some([192, 0, 2, 1].into()));
            assert_eq!(view.resolver.servers[0].to_string(), "192.0.2.2");
            assert!(server.lock().unwrap().leases.is_empty());

            fixture.disconnect("n", name).unwrap();
            server.lock().unwrap().silent = true;
            fixture.reopen();
        }
    }
}

/// The container may be the LAN's first DHCP server.
#[test]
fn static_address_is_in_the_hosts_subnet_if_no_server_has_responded() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
    assert_error(&join_at(&fixture, "a", "192.0.2.53").unwrap_err(), ErrorCode::AddressOutOfRange, &["--subnet"]);
    fixture.kernel().add_host_address("eth0", "192.0.2.10/25".parse().unwrap());
    assert_eq!(join_at(&fixture, "b", "192.0.2.53").unwrap().addresses[0].to_string(), "192.0.2.53/25");
}

#[test]
fn static_address_must_be_unused_and_on_the_lan() {
    let (fixture, _) = with_dhcp_server();
    fixture.kernel().add_host_address("eth0", "192.0.2.10/24".parse().unwrap());
    fixture.kernel().add_neighbor(
        &"eth0".parse().unwrap(),
        [192, 0, 2, 20].into(),
        "02:00:00:00:00:02".parse().unwrap(),
    );
    fixture.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
    join(&fixture, "web").unwrap();
    for (last, user) in [(1, "gateway"), (10, "this host"), (20, "02:00:00:00:00:02"), (100, "web")] {
        let error = join_at(&fixture, &format!("c{last}"), &format!("192.0.2.{last}")).unwrap_err();
        assert_error(&error, ErrorCode::AddressInUse, &[user]);
    }
    assert_error(&join_at(&fixture, "far", "10.0.0.9").unwrap_err(), ErrorCode::AddressOutOfRange, &["192.0.2.0/24"]);
}
