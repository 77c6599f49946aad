//! Tests `trunkline setup` where it must use ipvlan.

use testkit::TestDaemon;

use crate::fixtures::setup::{Setup, dhcp_server, home};

#[test]
fn wi_fi_gets_ipvlan() {
    let (host, router) = home();
    let _server = dhcp_server(&router, "192.168.1");
    // Like an access point, the router accepts only the host's MAC address. The daemon recognizes Wi-Fi through sysfs.
    let rule = format!("ether saddr != {} drop", host.mac("eth0").unwrap());
    let table =
        format!("table netdev ap {{ chain in {{ type filter hook ingress device eth0 priority 0; {rule}; }}; }}");
    router.run("nft", [table]).unwrap();
    host.run("sh", ["-c", "mount -t tmpfs tmpfs /sys/class/net && mkdir -p /sys/class/net/eth0/wireless"]).unwrap();
    let daemon = TestDaemon::start(&host).unwrap();

    let report = Setup::new().report(&daemon, "");
    assert_eq!(report["driver"], "ipvlan");
    assert_eq!(report["test"]["dhcp_server"], "192.168.1.1");
    for part in ["Wi-Fi", "this host cannot"] {
        assert!(report["notes"].to_string().contains(part), "{report}");
    }
    daemon.ok("run --rm --network lan busybox ping -c 1 -w 30 192.168.1.1".split(' ')).unwrap();
}
