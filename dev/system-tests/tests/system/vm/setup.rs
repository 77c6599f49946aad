//! Tests `trunkline setup` where it must use ipvlan.

use testkit::TestDaemon;

use crate::fixtures::setup::{Setup, dhcp_server, filter, home};

#[test]
fn wi_fi_gets_ipvlan() {
    let (host, router) = home();
    let _server = dhcp_server(&router, "192.168.1");
    // The kernel has no Wi-Fi driver, and a veth is never taken for a NIC. A bond with Wi-Fi's sysfs entry stands in.
    let uplink = "ip link add wlan0 up type bond mode active-backup
        ip address flush dev eth0; ip link set eth0 down; ip link set eth0 master wlan0
        ip address add 192.168.1.10/24 dev wlan0; ip route add default via 192.168.1.1
        mount -t tmpfs tmpfs /sys/class/net; mkdir -p /sys/class/net/wlan0/wireless";
    host.run("sh", ["-ec", uplink]).unwrap();
    // Like an access point, the router accepts only the host's MAC address.
    filter(&router, &format!("ether saddr != {} drop", host.mac("wlan0").unwrap()));
    let daemon = TestDaemon::start(&host).unwrap();

    let report = Setup::new().report(&daemon, "");
    assert_eq!([&report["driver"], &report["parent"]], ["ipvlan", "wlan0"]);
    assert_eq!(report["test"]["dhcp_server"], "192.168.1.1");
    for part in ["Wi-Fi", "this host cannot"] {
        assert!(report["notes"].to_string().contains(part), "{report}");
    }
    daemon.ok("run --rm --network lan busybox ping -c 1 -w 30 192.168.1.1".split(' ')).unwrap();
}
