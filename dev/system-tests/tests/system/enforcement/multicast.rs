//! Tests that default deny leaves the link's own protocols alone, and that rules can allow mDNS and VRRP
//! (weaveworks/weave#2689).

use std::net::Ipv4Addr;

use testkit::{Host, Process, until};

use super::lab::{Inbox, Lab, PORT, ip};
use crate::floating::{FLOATING, Keepalived, holds};

const PUBLISH: &str = "
import socket, time, zeroconf
address = socket.inet_aton('10.9.0.10')
service = zeroconf.ServiceInfo('_demo._tcp.local.', 'a._demo._tcp.local.', addresses=[address], port=80)
responder = zeroconf.Zeroconf(interfaces=['10.9.0.10'])
responder.register_service(service)
time.sleep(3600)";

const RESOLVE: &str = "
import zeroconf
client = zeroconf.Zeroconf(interfaces=['10.9.0.11'])
service = client.get_service_info('_demo._tcp.local.', 'a._demo._tcp.local.', 1500)
print(service.parsed_addresses() if service else 'not found')";

fn resolve(client: &Host) -> String {
    client.run("/usr/bin/python3", ["-c", RESOLVE]).unwrap().stdout
}

fn allow_only(lab: &Lab<'_>, ports: &str) {
    let rules = format!("[{{ports: [{ports}]}}]");
    lab.apply_policy("all", &format!("containerSelector: {{}}, ingress: {rules}, egress: {rules}"));
}

#[test]
fn rules_allow_mdns_and_vrrp_and_default_deny_keeps_the_link_working() {
    Lab::run(2, &format!("--internal -o multicast=true -o floating_ips={}", FLOATING.join(",")), |lab| {
        let datagrams = format!("{{protocol: UDP, port: {PORT}}}");
        allow_only(lab, &datagrams);
        let first = lab.container(0, "first", (9, 10));
        let second = lab.container(1, "second", (9, 11));
        let _responder = Process::spawn(&first, first.command("/usr/bin/python3", ["-c", PUBLISH])).unwrap();
        let _routers = [Keepalived::start(&first, 200), Keepalived::start(&second, 100)];

        // Unicast needs ARP and neighbor discovery, and these groups reach only the hosts that have seen IGMP or MLD.
        let inbox = Inbox::new(&first);
        inbox.0.join_multicast_v4(&Ipv4Addr::new(239, 1, 2, 3), &Ipv4Addr::new(10, 9, 0, 10)).unwrap();
        inbox.0.join_multicast_v6(&"ff15::1234".parse().unwrap(), 0).unwrap();
        for address in ["10.9.0.10", "fd09::10", "239.1.2.3", "ff15::1234"] {
            inbox.expect(&second, address);
            inbox.take();
        }

        // Without VRRP, both routers take the addresses.
        until!(FLOATING.iter().all(|address| holds(&first, address) && holds(&second, address)));
        assert!(resolve(&second).contains("not found"));

        allow_only(lab, &format!("{datagrams}, {{protocol: VRRP}}, {{protocol: UDP, port: 5353}}"));
        until!(FLOATING.iter().all(|address| holds(&first, address) && !holds(&second, address)));
        until!(resolve(&second).contains("10.9.0.10"));
        ip(&second, "neighbor flush dev eth0");
        for address in FLOATING {
            inbox.expect(&second, address);
            inbox.take();
        }
    });
}
