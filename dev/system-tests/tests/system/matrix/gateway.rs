//! The scenario for a container that is the gateway of an internal network. `docs::` runs a whole VPN gateway.

use testkit::Host;

use super::scene::{ATTEMPT, IPV6, LAN, Outcome, Scene, ensure};
use crate::fixtures::testbed::{INTERNET, Runtime};

/// The gateway has the first addresses that dynamic allocation would otherwise choose.
const PRIVATE: &str = "--internal --subnet=10.9.0.0/24 --subnet=fd00:9::/64 --opt=via=10.9.0.2,fd00:9::2";

const FORWARD: &str = "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
    nft 'table inet nat { chain out { type nat hook postrouting priority srcnat; ct state new masquerade; }; }'";

pub(super) fn via(scene: &Scene<'_>) -> Outcome {
    let peer = Host::new("peer").unwrap();
    scene.host.wire("private0", &peer, "eth0").unwrap();
    through_gateway(scene, "macvlan", &format!("{PRIVATE} --opt=parent=private0"))?;
    through_gateway(scene, "overlay", PRIVATE)
}

fn through_gateway(scene: &Scene<'_>, driver: &'static str, flags: &str) -> Outcome {
    let reports = |code: &str| format!("{:?}", scene.check()).contains(code);
    scene.network("lan", "macvlan", &format!("{LAN} {IPV6}"))?;
    scene.network("tunneled", driver, flags)?;
    let app = scene.start("app", "tunneled", "")?;
    ensure!(reports("gateway_container_missing"), "check reports {:?}", scene.check());
    let has_dns_server = app.resolv_conf.contains("nameserver 10.9.0.2\n");
    ensure!(has_dns_server || scene.kind == Runtime::Docker, "resolv.conf is {}", app.resolv_conf);
    let mut macs = Vec::new();
    for name in ["vpn", "successor"] {
        let gateway = scene.start(name, "tunneled", "--ip=10.9.0.2 --ip6=fd00:9::2")?;
        ensure!(gateway.route("0.0.0.0/0").is_null(), "the gateway's routes are {:?}", gateway.routes());
        macs.push(gateway.interface().mac);
        scene.runtime.connect(name, "lan")?;
        let forward = || testkit::command("sh").args(["-ec", FORWARD]).status();
        assert!(gateway.netns.enter(forward).unwrap().unwrap().success());
        for address in &INTERNET {
            app.assert_reaches(address);
        }
        scene.check()?;
        drop(gateway);
        scene.runtime.remove(name)?;
    }
    ensure!(macs[0] == macs[1], "the gateway's MAC addresses are {macs:?}");
    ensure!(!app.reaches(INTERNET[0].parse().unwrap(), ATTEMPT / 4), "traffic passes without a gateway");
    let explained = scene.daemon.cli(["explain", "app", INTERNET[0]]).unwrap().stdout;
    ensure!(explained.contains("[gateway_unreachable]") && explained.contains("No container has"), "{explained}");
    scene.runtime.connect("app", "lan")?;
    ensure!(reports("gateway_container_bypassed"), "check reports {:?}", scene.check());
    drop(app);
    scene.reset();
    Ok(())
}
