//! Endpoints whose addresses come from a DHCP server on their parent's LAN.

use crate::assert_error;
use crate::rig::{Rig, spec};
use dhcp::fake::Server;
use model::ErrorCode;
use model::request::EndpointSpec;
use model::view::EndpointView;
use std::sync::{Arc, Mutex};
use trunkline_engine::{Error, Kind};

const DHCP: &[(&str, &str)] = &[("parent", "eth0"), ("dhcp", "true")];

/// A host with a DHCP server on the LAN of eth0.
pub(crate) fn on_a_lan() -> (Rig, Arc<Mutex<Server>>) {
    let rig = Rig::new();
    let pool = (100..104).map(|last| [192, 0, 2, last].into());
    let server = Arc::new(Mutex::new(Server::new("192.0.2.1/24".parse().unwrap(), pool)));
    let behind = Arc::clone(&server);
    rig.kernel().add_machine(&"eth0".parse().unwrap(), move |frame| behind.lock().unwrap().answer(frame));
    (rig, server)
}

fn join(rig: &Rig, name: &str) -> Result<EndpointView, Error> {
    rig.sandbox(name);
    rig.connect("n", name, EndpointSpec { name: name.into(), ..EndpointSpec::default() })
}

fn leases(server: &Arc<Mutex<Server>>) -> usize {
    server.lock().unwrap().leases.len()
}

#[test]
fn an_address_is_leased_kept_and_given_back() {
    let (mut rig, server) = on_a_lan();
    let told = rig.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
    assert_eq!(told, ["using subnet 192.0.2.0/24 from DHCP server 192.0.2.1"]);
    let web = join(&rig, "web").unwrap();
    let lease = web.lease.clone().unwrap();
    assert_eq!((web.addresses[0].to_string(), lease.server), ("192.0.2.100/24".into(), [192, 0, 2, 1].into()));
    assert_eq!((web.gateways[0].to_string(), lease.client.hostname), ("192.0.2.1".into(), Some("web".into())));
    assert_eq!((leases(&server), web.mac), (1, Some(lease.client.mac)));
    // It is taken in the plan like any other, and known after a restart, which tells the server nothing.
    rig.reopen();
    assert_eq!(rig.engine.endpoints()[0].lease, web.lease);
    assert!(rig.findings().is_empty(), "{:?}", rig.findings());
    let heard = server.lock().unwrap().heard.len();
    assert_eq!(join(&rig, "db").unwrap().addresses[0].to_string(), "192.0.2.101/24");
    assert_eq!(server.lock().unwrap().heard.len(), heard + 2);
    rig.disconnect("n", "web").unwrap();
    rig.disconnect("n", "db").unwrap();
    assert_eq!(leases(&server), 0);
    // A container that is made anew is the same to the server.
    assert_eq!(join(&rig, "web").unwrap().mac, web.mac);
    rig.disconnect("n", "web").unwrap();
    rig.engine.remove_network("n").unwrap();
    assert!(rig.keys().is_empty() && rig.intents() == 0, "{:?}", rig.keys());
}

#[test]
fn a_silent_server_is_told_and_nothing_is_left() {
    let (rig, server) = on_a_lan();
    server.lock().unwrap().silent = true;
    let error = rig.create(&spec("macvlan", "n", &[], DHCP)).unwrap_err();
    assert_eq!(error.kind(), Kind::Unavailable);
    assert_error(&error, ErrorCode::DhcpNoLease, &["network n", "eth0"]);
    rig.create(&spec("macvlan", "n", &["192.0.2.0/24"], DHCP)).unwrap();
    let keys = rig.keys();
    assert_error(&join(&rig, "web").unwrap_err(), ErrorCode::DhcpNoLease, &["eth0"]);
    assert_eq!((rig.keys(), rig.intents()), (keys, 0));
    // So is one that has no address left.
    server.lock().unwrap().silent = false;
    for name in ["a", "b", "c", "d"] {
        join(&rig, name).unwrap();
    }
    assert_error(&join(&rig, "e").unwrap_err(), ErrorCode::DhcpNoLease, &["eth0"]);
    assert_eq!(leases(&server), 4);
}

#[test]
fn addresses_that_somebody_has_are_declined() {
    let (rig, server) = on_a_lan();
    let taken = |last: u8, mac: &str| {
        let address = [192, 0, 2, last].into();
        rig.kernel().add_neighbour(&"eth0".parse().unwrap(), address, mac.parse().unwrap());
    };
    // A machine has the first, and an endpoint of another network of the LAN the second.
    taken(100, "02:00:00:00:00:02");
    rig.create(&spec("macvlan", "static", &["192.0.2.0/24"], &[("parent", "eth0")])).unwrap();
    rig.sandbox("fixed");
    let fixed = EndpointSpec { ip: Some("192.0.2.101".into()), ..EndpointSpec::default() };
    rig.connect("static", "fixed", fixed).unwrap();
    rig.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
    assert_eq!(join(&rig, "web").unwrap().addresses[0].to_string(), "192.0.2.102/24");
    let declined = server.lock().unwrap().declined.clone();
    assert_eq!(declined.iter().map(ToString::to_string).collect::<Vec<_>>(), ["192.0.2.100", "192.0.2.101"]);
    taken(103, "02:00:00:00:00:02");
    assert!(join(&rig, "db").is_err());
    assert_eq!(leases(&server), 1);
}

#[test]
fn what_is_asked_for_must_be_given() {
    let (rig, server) = on_a_lan();
    rig.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
    let ask = |name: &str, ip: &str| {
        rig.sandbox(name);
        let wish = EndpointSpec { name: name.into(), ip: Some(ip.into()), ..EndpointSpec::default() };
        rig.connect("n", name, wish).map(|view| view.addresses[0].addr().to_string())
    };
    assert_eq!(ask("a", "192.0.2.102").unwrap(), "192.0.2.102");
    let error = ask("b", "192.0.2.7").unwrap_err();
    assert_error(&error, ErrorCode::DhcpNoLease, &["server 192.0.2.1 ", "192.0.2.100", "192.0.2.7"]);
    assert_eq!(leases(&server), 1);
    // A second one of the same name asks nobody: it would be the first to the server.
    let heard = server.lock().unwrap().heard.len();
    rig.sandbox("other");
    let again = EndpointSpec { name: "a".into(), ..EndpointSpec::default() };
    assert_eq!(rig.connect("n", "other", again).unwrap_err().kind(), Kind::Conflict);
    assert_eq!((leases(&server), server.lock().unwrap().heard.len()), (1, heard));
}

#[test]
fn what_does_not_go_with_it_is_refused() {
    let (rig, _) = on_a_lan();
    let refused = |driver: &str, options: &[(&str, &str)]| {
        let mut all = vec![("dhcp", "true")];
        all.extend(options);
        rig.create(&spec(driver, "n", &[], &all)).unwrap_err().to_string()
    };
    assert!(refused("macvlan", &[]).contains("-o parent="));
    assert!(refused("ipvlan", &[("parent", "eth0"), ("ipvlan_mode", "l3")]).contains("ipvlan_mode=l2"));
    assert!(refused("macvlan", &[("parent", "eth0"), ("host_access", "true")]).contains("host_access"));
    assert!(refused("macvlan", &[("parent", "eth0.7")]).contains("add --subnet"));
    rig.kernel().change_host_link("eth1", |link| link.up = false);
    assert!(refused("macvlan", &[("parent", "eth1")]).contains("ip link set eth1 up"));
    let mut ranged = spec("macvlan", "n", &["192.0.2.0/24"], DHCP);
    ranged.ip_ranges = vec!["192.0.2.64/27".into()];
    let error = rig.create(&ranged).unwrap_err();
    assert!(error.code() == ErrorCode::InvalidOption && error.to_string().contains("--ip-range"), "{error}");
}
