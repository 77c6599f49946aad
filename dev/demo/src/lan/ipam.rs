//! Demonstrates the options that control dynamic address allocation.

use testkit::Error;

use super::CREATE_MACVLAN;
use super::container::Shell;
use crate::player::Player;

/// Shows that `--ip-range` restricts allocation to part of a subnet.
pub(super) fn ip_range(player: &mut Player<'_>) -> Result<(), Error> {
    player.section("Macvlan with --ip-range");
    let flags = "--subnet=192.168.32.0/24 --ip-range=192.168.32.128/25 --gateway=192.168.32.254 -o parent=eth1";
    player.expect_id(&format!("{CREATE_MACVLAN} {flags} mcv"), "the network is created")?;

    let mut shell = Shell::open(player, "container", "docker run --net=mcv -it --rm busybox /bin/sh")?;
    shell.expect_output(
        player,
        "ip a | grep 192",
        "the container gets the first address in the range, with the subnet's prefix length",
        &["inet 192.168.32.128/24"],
    )?;
    shell.expect_output(
        player,
        "ip route",
        "the default route uses the gateway from --gateway",
        &["default via 192.168.32.254 dev eth0", "192.168.32.0/24 dev eth0"],
    )?;
    shell.expect_ping(player, "192.168.32.254", "the gateway is reachable")?;
    shell.exit(player)?;
    player.expect_output("docker network rm mcv", "the network is removed", &[]).map(drop)
}

/// Shows that `--aux-address` excludes an address from allocation.
pub(super) fn aux_address(player: &mut Player<'_>) -> Result<(), Error> {
    player.section("Reserve an IP address with --aux-address");
    let flags = "--subnet=192.168.41.0/24 --gateway=192.168.41.1 --aux-address=exclude1=192.168.41.2 -o parent=eth0";
    player.expect_id(&format!("{CREATE_MACVLAN} {flags} macnet41"), "the network is created")?;

    player.note("The gateway uses .1, and .2 is reserved");
    let mut shell = Shell::open(player, "container", "docker run --net=macnet41 -it --rm busybox /bin/sh")?;
    shell.expect_output(player, "ip a show eth0 | grep 192", "the container gets .3", &["inet 192.168.41.3/24"])?;
    shell.exit(player)?;

    let output = player.run("docker run --net=macnet41 --ip=192.168.41.2 --rm busybox true")?;
    player.expect(
        "a request for the reserved address is rejected",
        output.code() == Some(125) && output.stderr.contains("192.168.41.2"),
    );
    player.expect_output("docker network rm macnet41", "the network is removed", &[]).map(drop)
}
