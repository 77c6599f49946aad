//! A container's first policy judges its open connections by who opened them, whatever their ports.

use std::io::{Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};

use testkit::until;

use super::{LAN, OVERLAY, apply, create_network, reaches};
use crate::fixtures::testbed::{HOST_ADDRESS, INTERNET, Runtime, Testbed};

const POLICY: &str = "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: db}, \
                      spec: {ingress: [{ports: [{port: 61001}]}]}}";

fn has_received(mut stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).unwrap();
    stream.read(&mut [0]).is_ok_and(|length| length == 1)
}

/// Starts a container with `flags`. The router reaches its ports 61001 and 61002 as `ports` of `address`.
fn assert_only_denied_connection_stops(bed: &Testbed<'_>, network: &str, flags: &str, address: &str, ports: [u16; 2]) {
    bed.runtime.start("db", network, &[flags.to_owned()]).unwrap();
    let db = bed.runtime.container("db");
    let address: IpAddr = address.parse().unwrap();
    until!(reaches(&db, INTERNET[0], 9));

    let listeners = [61001, 61002].map(|port| db.netns.enter(|| TcpListener::bind(("::", port))).unwrap().unwrap());
    let [allowed, denied] =
        ports.map(|port| bed.router.enter(|| TcpStream::connect((address, port))).unwrap().unwrap());
    let remote = bed.router.enter(|| TcpListener::bind((INTERNET[0], 0))).unwrap().unwrap();
    let outbound = db.netns.enter(|| TcpStream::connect(remote.local_addr().unwrap())).unwrap().unwrap();
    let servers = [&listeners[1], &listeners[0], &remote].map(|listener| listener.accept().unwrap().0);

    // The servers speak first, which makes them look like clients.
    apply(bed, POLICY);
    for mut server in &servers {
        server.write_all(b"x").unwrap();
    }
    until!(has_received(&allowed));
    assert!(!has_received(&denied), "{network} {flags}");
    until!(has_received(&outbound));

    bed.trunkline("policy rm db").unwrap();
    until!(has_received(&denied));
    bed.runtime.remove("db").unwrap();
}

#[test]
fn first_policy_stops_only_the_connections_that_it_denies() {
    for runtime in [Runtime::Run, Runtime::Docker] {
        Testbed::run(runtime, |bed| {
            create_network(bed, "lan", "macvlan", LAN);
            create_network(bed, "app", "overlay", OVERLAY);
            let published = "--publish=81:61001 --publish=82:61002";
            let translated = format!("--ip=192.168.1.51 {published}");
            assert_only_denied_connection_stops(bed, "lan", "--ip=192.168.1.50", "192.168.1.50", [61001, 61002]);
            assert_only_denied_connection_stops(bed, "lan", &translated, "192.168.1.51", [81, 82]);
            assert_only_denied_connection_stops(bed, "app", published, HOST_ADDRESS, [81, 82]);
        });
    }
}
