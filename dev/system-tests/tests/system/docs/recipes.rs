//! Runs the recipes for a home server side by side, with BusyBox and dnsmasq standing in for their images.

use std::net::IpAddr;

use packet::{Frame, Payload, Transport};
use testkit::{Host, Lan, until, wait_for};

use super::lan::Node;
use super::read;
use crate::fixtures::dual_stack;
use crate::fixtures::recipes::{self, PIHOLE_ANSWER};

/// Starts the recipe `file` as the Compose project `project`, after checking that its page shows the same text.
pub(super) fn compose_up(node: &Node<'_>, project: &str, file: &str) {
    let page = read(&file.replace("examples/compose", "docs/recipes").replace(".yaml", ".md"));
    let example = read(file);
    assert!(page.contains(example.split_once("\nservices:").unwrap().1), "{file} differs from its page");
    node.write(&format!("{project}.yaml"), &example);
    node.ok(&format!("docker compose -p {project} -f {project}.yaml up -d"));
}

pub(super) fn lan_address(node: &Node<'_>, project: &str, service: &str) -> String {
    node.ok(&format!("docker inspect -f '{{{{.NetworkSettings.Networks.lan.IPAddress}}}}' {project}-{service}-1"))
}

fn fetch(client: &Host, source: &str, address: &str) -> String {
    let args = ["--max-time", "5", "--interface", source, address];
    wait_for(&format!("a response from {address}"), || client.run("curl", args).ok()).stdout.trim().to_owned()
}

#[test]
fn home_server_recipes_work_together() {
    let lan = Lan::new().unwrap();
    let host = Node::with_package(&lan.host1);
    host.start_docker();
    recipes::import_images(&host.machine);
    host.ok("trunkline setup");
    compose_up(&host, "dns", "examples/compose/pihole.yaml");
    compose_up(&host, "home", "examples/compose/home-assistant.yaml");
    compose_up(&host, "web", "examples/compose/reverse-proxy.yaml");

    let assistant = lan_address(&host, "home", "homeassistant");
    let proxy = lan_address(&host, "web", "proxy");
    for (client, source) in [(&lan.laptop, "192.168.1.20"), (&lan.host1, "192.168.1.10")] {
        let query = ["+short", "@192.168.1.53", "example.com"];
        until!(client.run("dig", query).is_ok_and(|answer| answer.stdout.trim() == PIHOLE_ANSWER));
        assert_eq!(fetch(client, source, &format!("{assistant}:8123")), "homeassistant");
        assert_eq!(fetch(client, source, &proxy), "app");
    }
    let laptop = Node::with_mdns(&lan.laptop);
    for (url, page) in [("pihole.local", "pihole"), ("homeassistant.local", "homeassistant"), ("whoami.local", "app")] {
        until!(laptop.shell(&format!("curl -m 5 http://{url}")).stdout.trim() == page);
    }
    // A client beyond the router gets the proxy's replies.
    lan.router.add_address("lo", "198.51.100.7/32").unwrap();
    assert_eq!(fetch(&lan.router, "198.51.100.7", &proxy), "app");

    assert_eq!(host.ok("docker exec home-homeassistant-1 wget -qO- http://matter:5580"), "matter");
    until!({
        dual_stack::advertise_route(&lan.laptop, "fd11:22::");
        host.ok("docker exec home-matter-1 ip -6 route").contains("fd11:22::/64 via")
    });
    let report = host.ok("trunkline check");
    assert!(!report.contains("subnet_mismatch"), "{report}");
    assert!(!report.contains("range_overlaps_lan"), "{report}");
}

/// Builds a stand-in for the WireGuard image, whose tunnel is VXLAN to the laptop. BusyBox cannot create that link.
const WIREGUARD_IMAGE: &str = r#"
mkdir image && cd image && chmod 755 . && mkdir bin && cp /bin/busybox bin && bin/busybox --install bin
programs="/usr/sbin/ip /usr/sbin/iptables $(ls /usr/lib/*/xtables/*)"
cp --parents -L $programs $(ldd $programs | grep -o '/[^ ]* (' | tr -d '(' | sort -u) .
cat > init <<'END'
#!/bin/sh -e
/usr/sbin/ip link add wg0 up type vxlan id 7 dstport 51820 remote 192.168.1.20
ip address add 10.64.0.2/24 dev wg0
for half in 0.0.0.0/1 128.0.0.0/1; do ip route add $half via 10.64.0.1; done
trap exit TERM; sleep 3600 & wait
END
chmod +x init && tar -c . | docker import --change 'ENV PATH=/usr/sbin:/usr/bin:/bin' - lscr.io/linuxserver/wireguard
"#;

/// Makes 9.9.9.9 a DNS and web server behind the tunnel.
const VPN_PROVIDER: &str = "
ip link add wg0 up type vxlan id 7 dstport 51820 && ip address add 10.64.0.1/24 dev wg0 && ip address add 9.9.9.9 dev lo
echo Hello from the VPN > index.html && systemd-run busybox httpd -f -h /root
systemd-run dnsmasq -k -R -z -a 9.9.9.9 --address=/www.example.com/9.9.9.9 --local=/example.com/
";

#[test]
fn vpn_gateway_fails_closed_and_leaks_nothing() {
    let lan = Lan::new().unwrap();
    let host = Node::with_package(&lan.host1);
    let provider = Node::boot(&lan.laptop);
    provider.ok(VPN_PROVIDER);
    host.start_docker();
    host.ok(WIREGUARD_IMAGE);
    let router = lan.router.capture("eth0").unwrap();
    host.write("wg0.conf", "");
    compose_up(&host, "compose", "examples/compose/vpn-gateway.yaml");
    let compose = |command| host.ok(&format!("docker compose -p compose {command}"));
    let fetch = |target| host.shell(&format!("docker exec compose-app-1 timeout 2 wget -qO- http://{target}")).stdout;
    until!(fetch("www.example.com") == "Hello from the VPN\n");
    host.ok("trunkline check");

    // The client keeps sending while the tunnel fails and the gateway is replaced.
    compose("exec -d app ping -i 0.01 9.9.9.9");
    compose("exec vpn ip link del wg0");
    assert_eq!([fetch("www.example.com"), fetch("9.9.9.9")], ["", ""]);
    compose("rm --stop --force vpn");
    assert_eq!(fetch("www.example.com"), "");
    assert!(host.shell("trunkline check").stdout.contains("gateway_container_missing"));
    compose("up -d vpn");
    until!(fetch("www.example.com") == "Hello from the VPN\n");

    // The only DNS server outside the tunnel is the router.
    let is_leak = |frame: &Frame| {
        let Payload::Ip(ip) = &frame.payload else { return false };
        ip.destination == IpAddr::from([9, 9, 9, 9]) || matches!(ip.transport, Transport::Udp { destination: 53, .. })
    };
    assert_eq!(Vec::from_iter(router.frames().into_iter().filter(is_leak)), []);
}
