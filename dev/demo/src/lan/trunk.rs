//! Demonstrates 802.1Q trunking with manually and automatically created subinterfaces.

use packet::Frame;
use testkit::{Capture, Error};

use super::container::Shell;
use super::fixture::{Fixture, has_only_original_links};
use super::macvlan::echo_request_from;
use super::{CREATE_IPVLAN, CREATE_MACVLAN, cleanup};
use crate::player::Player;

const MACNET215_FLAGS: &str = "--subnet=192.168.215.0/24 --subnet=192.168.217.0/24 \\
    --gateway=192.168.215.1 --gateway=192.168.217.1 -o parent=eth0.215 -o macvlan_mode=bridge";

/// Shows that Trunkline uses an existing VLAN interface and leaves it in place.
pub(super) fn manual_vlan(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.section("802.1Q trunking with a manually created VLAN interface");
    player.expect_output("ip link add link eth0 name foo type vlan id 40", "the VLAN 40 interface is created", &[])?;
    player.expect_output("ip link set foo up", "the interface is up", &[])?;
    let flags = "--subnet=192.168.40.0/24 --gateway=192.168.40.1 -o parent=foo";
    player.expect_id(&format!("{CREATE_IPVLAN} {flags} ipvlan40"), "the network is created")?;
    let capture = fixture.switch.capture(&fixture.trunk)?;

    player.note("Start two containers in separate terminals");
    let mut first = start_on_vlan_40(player, "ivlan_test5", "192.168.40.2")?;
    let mut second = start_on_vlan_40(player, "ivlan_test6", "192.168.40.3")?;
    first.expect_ping(player, "192.168.40.3", "containers can reach each other")?;
    second.expect_ping(player, "192.168.40.2", "ping also works in reverse")?;
    first.expect_ping(player, "192.168.40.1", "the router is reachable on VLAN 40")?;
    expect_tagged(player, &capture, 40, "192.168.40.2");
    first.exit(player)?;
    second.exit(player)?;

    player.expect_output("docker network rm ipvlan40", "the network is removed", &[])?;
    player.expect_output("ip -br link show foo", "Trunkline keeps the manually created interface", &["foo@eth0"])?;
    player.expect_output("ip link del foo", "the interface is deleted manually", &[]).map(drop)
}

/// Starts the container `name`, and checks that it gets `address`.
fn start_on_vlan_40(player: &mut Player<'_>, name: &'static str, address: &str) -> Result<Shell, Error> {
    let start = format!("docker run --net=ipvlan40 -it --name {name} --rm busybox /bin/sh");
    let mut shell = Shell::open(player, name, &start)?;
    let expected = format!("inet {address}/24");
    shell.expect_output(player, "ip a show eth0 | grep 192", "the container gets the next address", &[&expected])?;
    Ok(shell)
}

/// Shows that Trunkline creates and deletes a VLAN interface along with its network.
pub(super) fn automatic_vlan(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.section("802.1Q trunking with an automatically created VLAN interface");
    player.note("List the interfaces before creating the network");
    player.run("ip link")?;
    player.expect("eth0.215 does not exist yet", has_only_original_links(fixture)?);
    player.expect_id(&format!("{CREATE_MACVLAN} {MACNET215_FLAGS} macnet215"), "the network is created")?;

    player.note("List the interfaces after creating the network");
    player.expect_output("ip link", "Trunkline created eth0.215", &["eth0.215@eth0"])?;
    player.expect_output(
        "ip -d link show eth0.215",
        "the interface is up and uses VLAN 215",
        &["vlan protocol 802.1Q id 215", ",UP,"],
    )?;
    connectivity(player, fixture)?;
    cleanup::remove_all(player, fixture)
}

fn connectivity(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    for subnet in ["192.168.215", "192.168.217"] {
        player.note(format_args!("Test connectivity in {subnet}.0/24"));
        let start = format!("docker run --net=macnet215 --ip={subnet}.10 -itd busybox /bin/sh");
        player.expect_id(&start, "the container starts")?;
        let ping = format!("docker run --net=macnet215 --ip={subnet}.9 -it --rm busybox ping -c 2 {subnet}.10");
        player.expect_ping(&ping, "the container is reachable")?;
    }

    player.note("Ping a server on a VLAN 215 access port of the switch");
    let on_trunk = fixture.switch.capture(&fixture.trunk)?;
    let on_access = fixture.server.capture("eth0")?;
    player.expect_ping(
        "docker run --net=macnet215 --ip=192.168.215.9 --rm busybox ping -A -c 2 192.168.215.50",
        "the server is reachable",
    )?;
    expect_tagged(player, &on_trunk, 215, "192.168.215.9");
    let untagged: Vec<_> = requests(&on_access, "192.168.215.9");
    for frame in &untagged {
        player.observe("capture on server", frame);
    }
    let bare = untagged.iter().all(|frame| frame.tags.is_empty());
    player.expect("both requests are untagged on the access port", bare && untagged.len() == 2);
    Ok(())
}

/// Expects two echo requests from `source` on the trunk, tagged with this VLAN.
fn expect_tagged(player: &mut Player<'_>, capture: &Capture, vlan: u16, source: &str) {
    let frames = requests(capture, source);
    for frame in &frames {
        player.observe("capture on the trunk", frame);
    }
    let tagged = frames.iter().all(|frame| frame.vlans() == [vlan]);
    player.expect(&format!("both requests have VLAN tag {vlan} on the trunk"), tagged && frames.len() == 2);
}

/// Returns the captured echo requests that have the source address `source`.
fn requests(capture: &Capture, source: &str) -> Vec<Frame> {
    let from_source = |frame: &Frame| echo_request_from(frame).is_some_and(|address| address.to_string() == source);
    capture.frames().into_iter().filter(from_source).collect()
}
