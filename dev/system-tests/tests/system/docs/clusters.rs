//! Runs the recipes for several hosts.

use testkit::{Host, Lan, Port, Switch, until};

use super::lan::Node;
use super::runner::run_page;
use super::tailnet;
use crate::fixtures::home;

/// Builds the `caddy` image from Debian's package, which `cargo xtask test` downloads.
pub(super) const CADDY_IMAGE: &str = r#"
dpkg -x /var/cache/lab/caddy/caddy_*.deb image; cd image; mkdir data; rm etc/caddy/*
cp --parents -L $(ldd usr/bin/caddy | grep -o '/[^ ]*') .
tar -c . | docker import --change 'ENV PATH=/usr/bin XDG_DATA_HOME=/data' \
    --change 'CMD ["caddy", "run", "--config", "/etc/caddy/Caddyfile", "--adapter", "caddyfile"]' - caddy
"#;

/// Returns a host with a public address, whose firewall accepts new connections from the internet only by `rules`.
fn public_host(internet: &Switch, rules: &str) -> Host {
    let host = Host::joined("vps", internet, "203.0.113.7/24").unwrap();
    host.add_route("0.0.0.0/0", "203.0.113.1").unwrap();
    let chain = format!("type filter hook input priority 0; {rules}; iifname eth0 ct state new drop;");
    host.run("nft", [format!("table inet test {{ chain input {{ {chain} }}; }}")]).unwrap();
    host
}

#[test]
fn home_and_vps_recipe_works() {
    let internet = Switch::plain().unwrap();
    // Only the ports that the recipe lists are open.
    let public = public_host(&internet, "tcp dport 7947 accept; udp dport 4799 accept");
    let (private, _router) = home::behind_router("home", &internet, "203.0.113.99/24");

    let vps = Node::with_package(&public);
    let home = Node::with_package(&private);
    for node in [&vps, &home] {
        node.start_docker();
    }
    run_page("docs/recipes/home-and-vps.md", &[&vps, &home]);
}

#[test]
fn office_adds_a_vps_over_a_vpn_and_works_without_it() {
    const PAGE: &str = "docs/recipes/office-and-vps.md";
    let internet = Switch::plain().unwrap();
    let public = public_host(&internet, &format!("udp dport {} accept", tailnet::PORT));
    let office = Switch::plain().unwrap();
    let router = Host::joined("router", &internet, "203.0.113.99/24").unwrap();
    router.plug(&office, "lan", &Port::Plain).unwrap();
    home::start_nat(&router);
    let private = [("host1", "192.168.1.10/24"), ("host2", "192.168.1.11/24")].map(|(name, address)| {
        let host = Host::joined(name, &office, address).unwrap();
        host.add_route("0.0.0.0/0", "192.168.1.1").unwrap();
        host
    });
    let [host1, host2, mut vps] = [&private[0], &private[1], &public].map(Node::with_package);

    // The office already has a cluster with a container, and the VPS is told where to look.
    host1.start_docker();
    host2.ok(&format!("trunkline cluster join {}", host1.ok("trunkline cluster init --quiet")));
    host1.ok("docker network create -d trunkline-overlay --ipam-driver trunkline old");
    host1.ok("docker run -d --name db --network old busybox sleep 3600");
    let failed = vps.shell(&format!("trunkline cluster join {}", host1.ok("trunkline cluster token --quiet")));
    assert!(!failed.success(), "{failed}");
    assert!(failed.stderr.contains(PAGE), "{failed}");

    vps.start_docker();
    let _vpn = tailnet::connect(
        "tailscale0",
        &[(&private[0], "192.168.1.10"), (&private[1], "192.168.1.11"), (&public, "203.0.113.7")],
    );
    run_page(PAGE, &[&host1, &host2, &vps]);

    host1.ok("docker exec wiki dd if=/dev/urandom of=/tmp/large bs=1000 count=500");
    assert_eq!(vps.ok("docker exec proxy wget -qO- http://wiki/large | wc -c"), "500000");

    // An overlay that is older than the VPN gets the smaller MTU too.
    until!(host1.ok("docker exec db cat /sys/class/net/eth0/mtu") == "1134");
    vps.ok("docker network create -d trunkline-overlay --ipam-driver trunkline old");
    vps.ok("docker run --rm --network old busybox ping -c 1 -w 60 -s 1400 db");

    let create = "docker network create -d trunkline-overlay --ipam-driver trunkline --ipv6 --subnet fd00:9::/64 six";
    let rejected = host1.shell(create);
    assert!(!rejected.success(), "{rejected}");
    assert!(rejected.stderr.contains("1134"), "{rejected}");

    vps.machine.cut_power().unwrap();
    assert_eq!(host1.ok("docker run --rm --network app busybox wget -qO- http://wiki"), "Hello from the office");
    until!(host2.shell("trunkline run --rm --network app curl -m 5 http://wiki").stdout.contains("the office"));
}

#[test]
fn proxy_serves_and_follows_the_services_of_two_hosts() {
    let lan = Lan::new().unwrap();
    let host1 = Node::with_package(&lan.host1);
    let host2 = Node::with_package(&lan.host2);
    let laptop = Node::boot(&lan.laptop);
    for node in [&host1, &host2] {
        node.start_docker();
    }
    host1.ok(CADDY_IMAGE);
    host2.ok(&format!("trunkline cluster join {}", host1.ok("trunkline cluster init --quiet")));

    run_page("docs/recipes/cluster-proxy.md", &[&host1, &host2, &laptop]);
    host1.ok("trunkline explain caddy photos:2283");
}
