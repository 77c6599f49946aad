//! Scenarios for IP and MAC addresses.

use testkit::{DhcpServer, Host, until};

use super::scene::{ATTEMPT, DHCP, Failure, IPV6, LAN, Outcome, Scene, ensure};
use crate::fixtures::testbed::{Container, INTERNET, Runtime, connects};

fn addresses(container: &Container) -> Vec<String> {
    container.interface().addresses.iter().map(ToString::to_string).collect()
}

pub(super) fn static_ip(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(&format!("{LAN} {IPV6}"), "--ip=192.168.1.77 --ip6=fd00:1::77")?;
    ensure!(addresses(&web) == ["192.168.1.77/24", "fd00:1::77/64"], "addresses are {:?}", addresses(&web));
    until!(scene.router.enter(|| connects(web.address(), ATTEMPT)).unwrap());
    let second = scene.start("db", "lan", "--ip=192.168.1.77");
    ensure!(matches!(second, Err(Failure::Rejected(e)) if e.contains("address_in_use")), "an address was shared");
    Ok(())
}

pub(super) fn static_mac(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(LAN, "--mac-address=02:00:00:00:00:77")?;
    ensure!(web.interface().mac == "02:00:00:00:00:77", "MAC address is {}", web.interface().mac);
    web.assert_reaches(INTERNET[0]);
    Ok(())
}

pub(super) fn generated_mac(scene: &Scene<'_>) -> Outcome {
    for (policy, is_derived) in [("ipv4", true), ("random", false)] {
        let mac = scene.start_on_lan(&format!("{LAN} --opt=mac={policy}"), "--ip=192.168.1.77")?.interface().mac;
        ensure!((mac == "02:42:c0:a8:01:4d") == is_derived, "mac={policy} gave {mac}");
        scene.reset();
    }
    Ok(())
}

pub(super) fn range(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(&format!("{LAN} --ip-range=192.168.1.130/32"), "")?;
    ensure!(addresses(&web) == ["192.168.1.130/24"], "addresses are {:?}", addresses(&web));
    ensure!(scene.start("db", "lan", "").is_err(), "a container got an address outside the range");
    Ok(())
}

pub(super) fn several_ranges(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(&format!("{LAN} --ip-range=192.168.1.130/32 --ip-range=192.168.1.140/32"), "")?;
    let both = [addresses(&web), addresses(&scene.start("db", "lan", "")?)].concat();
    ensure!(both == ["192.168.1.130/24", "192.168.1.140/24"], "addresses are {both:?}");
    Ok(())
}

pub(super) fn several_addresses(scene: &Scene<'_>) -> Outcome {
    let flags = match scene.kind {
        Runtime::Podman | Runtime::Rootless => "--network=lan:ip=192.168.1.77,ip=192.168.1.78",
        _ => "--ip=192.168.1.77 --ip=192.168.1.78",
    };
    let web = scene.start_on_lan(LAN, flags)?;
    ensure!(addresses(&web) == ["192.168.1.77/24", "192.168.1.78/24"], "addresses are {:?}", addresses(&web));
    Ok(())
}

pub(super) fn reserved(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(&format!("{LAN} --ip-range=192.168.1.130/31 --aux-address=tv=192.168.1.130"), "")?;
    ensure!(addresses(&web) == ["192.168.1.131/24"], "addresses are {:?}", addresses(&web));
    Ok(())
}

pub(super) fn conflict_detection(scene: &Scene<'_>) -> Outcome {
    for (probe, is_accepted) in [("true", false), ("false", true)] {
        scene.network("lan", "macvlan", &format!("{LAN} --opt=probe={probe}"))?;
        let started = scene.start("web", "lan", "--ip=192.168.1.254").map(drop);
        ensure!(started.is_ok() == is_accepted, "requesting the router's address with probe={probe} gave {started:?}");
        scene.reset();
    }
    Ok(())
}

/// The floating IP is the first address that would otherwise be allocated.
pub(super) fn floating(scene: &Scene<'_>) -> Outcome {
    let on_lan = format!("{LAN} --ip-range=192.168.1.128/25");
    for (driver, flags, floating) in
        [("overlay", "--subnet=10.9.0.0/24", "10.9.0.2"), ("macvlan", on_lan.as_str(), "192.168.1.129")]
    {
        scene.network("app", driver, &format!("{flags} --opt=floating_ips={floating}"))?;
        let web = scene.start("web", "app", "")?;
        let db = scene.start("db", "app", "")?;
        ensure!([&web, &db].iter().all(|c| c.address().to_string() != floating), "{floating} was allocated");
        db.ip(&format!("address add {floating}/32 dev eth0"));
        web.assert_reaches(floating);
        until!(scene.trunkline(&format!("address ls {floating}")).is_ok_and(|listed| listed.contains("db")));
        ensure!(scene.start("x", "app", &format!("--ip={floating}")).is_err(), "{floating} was assigned on request");
        scene.reset();
    }
    Ok(())
}

pub(super) fn survive_restart(scene: &Scene<'_>) -> Outcome {
    survive(scene, || Ok(scene.runtime.restart("web")?))
}

pub(super) fn survive_recreation(scene: &Scene<'_>) -> Outcome {
    survive(scene, || {
        scene.runtime.remove("web")?;
        scene.start("web", "lan", "").map(drop)
    })
}

/// Checks that `web` keeps its addresses across `event`, although a lower address has become free.
fn survive(scene: &Scene<'_>, event: impl Fn() -> Outcome) -> Outcome {
    scene.network("lan", "macvlan", &format!("{LAN} {IPV6}"))?;
    scene.start("older", "lan", "")?;
    let identity = |container: Container| (addresses(&container), container.interface().mac);
    let before = identity(scene.start("web", "lan", "")?);
    scene.runtime.remove("older")?;
    event()?;
    let after = identity(scene.runtime.container("web"));
    ensure!(after == before, "addresses changed from {before:?} to {after:?}");
    Ok(())
}

pub(super) fn dhcp(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(DHCP, "")?;
    let lease = format!("{} {} ", web.interface().mac, web.address());
    until!(scene.dhcp.leases().contains(&lease));
    web.assert_reaches(INTERNET[0]);
    Ok(())
}

/// A second server, on its own link, chooses the MTU by vendor class.
pub(super) fn dhcp_vendor_class(scene: &Scene<'_>) -> Outcome {
    let server = Host::new("server").unwrap();
    scene.host.wire("eth4", &server, "eth0").unwrap();
    server.add_address("eth0", "192.168.5.1/24").unwrap();
    let options = "--no-ping -U set:a,camera -U set:b,sensor -O tag:a,option:mtu,1400 -O tag:b,option:mtu,1300";
    let _dhcp =
        DhcpServer::dnsmasq(&server, "192.168.5.100,192.168.5.199,1h", &Vec::from_iter(options.split(' '))).unwrap();
    let subnet = docker_subnet(scene, "192.168.5.0/24");
    scene.network(
        "lan",
        "macvlan",
        &format!("--opt=parent=eth4 --opt=dhcp=true --opt=vendor_class=sensor {subnet}"),
    )?;
    let flags = match scene.kind {
        // Docker before 29 reveals the class in time only if the container also requests an address.
        Runtime::Docker => {
            "--network=name=lan,ip=192.168.5.150,driver-opt=ip=192.168.5.150,driver-opt=vendor_class=camera"
        }
        Runtime::Podman | Runtime::Rootless => "--network=lan:vendor_class=camera",
        Runtime::Cni | Runtime::Run => "--vendor-class=camera",
    };
    let web = scene.start("web", "lan", flags)?;
    let db = scene.start("db", "lan", "")?;
    let mtus = [web, db].map(|container| container.interface().details["mtu"].clone());
    ensure!(mtus == [1400, 1300], "MTUs are {mtus:?}");
    scene.check()?;
    scene.reset();
    Ok(())
}

pub(super) fn dhcp_static_ip(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(&format!("{DHCP} {}", docker_subnet(scene, "192.168.1.0/24")), "--ip=192.168.1.77")?;
    ensure!(addresses(&web) == ["192.168.1.77/24"], "addresses are {:?}", addresses(&web));
    ensure!(!scene.dhcp.leases().contains(" 192.168.1.77 "), "the address was leased");
    web.assert_reaches(INTERNET[0]);
    scene.check()
}

/// Returns the flag without which Docker before 29 accepts no address.
fn docker_subnet(scene: &Scene<'_>, subnet: &str) -> String {
    if scene.kind == Runtime::Docker { format!("--subnet={subnet}") } else { String::new() }
}

/// The router answers from 192.168.1.1, so its offers must be ignored.
pub(super) fn dhcp_servers(scene: &Scene<'_>) -> Outcome {
    let started =
        scene.start_on_lan(&format!("{DHCP} --opt=dhcp_servers=192.168.1.2 --opt=dhcp_timeout=4"), "").map(drop);
    let has_timed_out = matches!(&started, Err(Failure::Rejected(e)) if e.contains("dhcp_no_lease"));
    ensure!(has_timed_out, "starting a container gave {started:?}");
    Ok(())
}
