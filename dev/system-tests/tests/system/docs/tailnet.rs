//! A stand-in for Tailscale: a WireGuard mesh with Tailscale's interface name, MTU, addresses, routes and firewall.

use testkit::{Host, Process, until};

/// The UDP port of the tunnels.
pub(super) const PORT: u16 = 41641;

/// Configures the interface $1 with the address $0, as tailscaled's `router_linux.go` and `iptables_runner.go` do.
const CONFIGURE: &str = "
ip address add $0/32 dev $1
ip link set $1 mtu 1280 up
ip rule add pref 5210 fwmark 0x80000/0xff0000 lookup main
ip rule add pref 5250 fwmark 0x80000/0xff0000 unreachable
ip rule add pref 5270 lookup 52
iptables-nft -I INPUT -s 100.64.0.0/10 ! -i $1 -j DROP
iptables-nft -I INPUT -i $1 -j ACCEPT
iptables-nft -I INPUT -i lo -s $0 -j ACCEPT
iptables-nft -I FORWARD -o $1 -j ACCEPT
iptables-nft -I FORWARD -o $1 -s 100.64.0.0/10 -j DROP
iptables-nft -I FORWARD -m mark --mark 0x40000/0xff0000 -j ACCEPT
iptables-nft -I FORWARD -i $1 -j MARK --set-mark 0x40000/0xff0000
iptables-nft -t nat -I POSTROUTING -m mark --mark 0x40000/0xff0000 -j MASQUERADE
";

/// The wireguard-go processes, which stop on drop.
pub(super) struct Tailnet(Vec<Process>);

/// Connects hosts, each given with its address on `eth0`, and waits until each reaches the later ones.
///
/// They get the addresses from 100.64.0.1 up. A host dials only the later ones, so list those behind NAT first.
/// Each host gets the interface `link`.
pub(super) fn connect(link: &str, hosts: &[(&Host, &str)]) -> Tailnet {
    let address = |index: usize| format!("100.64.0.{}", index + 1);
    let shell = |host: &Host, script: &str| host.run("sh", ["-ec", script]).unwrap().stdout.trim().to_owned();

    let mut tailnet = Tailnet(Vec::new());
    let mut keys = Vec::new();
    for (index, (host, _)) in hosts.iter().enumerate() {
        let command = host.command("wireguard-go", ["--foreground", link]);
        tailnet.0.push(Process::spawn(host, command).unwrap());
        until!(host.run("wg", ["show", link]).is_ok());

        shell(host, &format!("wg genkey | wg set {link} private-key /dev/stdin listen-port {PORT} fwmark 0x80000"));
        host.run("sh", ["-ec", CONFIGURE, &address(index), link]).unwrap();
        keys.push(shell(host, &format!("wg show {link} public-key")));
    }

    // A host must know its peer before that one dials, or the first handshake is lost.
    for (index, (host, _)) in hosts.iter().enumerate().rev() {
        for (other, (_, endpoint)) in hosts.iter().enumerate().filter(|(other, _)| *other != index) {
            let peer = format!("wg set {link} peer {}", keys[other]);
            shell(host, &format!("{peer} allowed-ips {0}; ip route add {0} dev {link} table 52", address(other)));
            if other > index {
                shell(host, &format!("{peer} endpoint {endpoint}:{PORT} persistent-keepalive 25"));
                until!(host.run("ping", ["-c", "1", "-W", "1", &address(other)]).is_ok());
            }
        }
    }
    tailnet
}
