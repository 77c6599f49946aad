//! Demonstrates 802.1Q trunking with manually and automatically created subinterfaces.

use packet::Frame;
use testkit::{Capture, Error};

use super::fixture::{Fixture, links};
use super::macvlan::echo_request_from;
use super::player::Player;

/// Shows that Trunkline uses an existing VLAN interface and leaves it in place.
pub(super) fn manual_vlan(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.section("802.1Q trunking with a manually created VLAN interface");
    player.expect_output("ip link add link eth0 name foo type vlan id 40", "the VLAN 40 interface is created", &[])?;
    player.expect_output("ip link set foo up", "the interface is up", &[])?;
    player.expect_id(
        "trunkline network create -d ipvlan --subnet=192.168.40.0/24 --gateway=192.168.40.1 -o parent=foo ipvlan40",
        "the network is created",
    )?;
    let capture = fixture.switch.capture(&fixture.trunk)?;
    player.expect_id(
        "trunkline run --net=ipvlan40 --ip=192.168.40.5 -itd --name ivlan_test5 sh",
        "the container starts",
    )?;
    player.expect_id(
        "trunkline run --net=ipvlan40 --ip=192.168.40.6 -itd --name ivlan_test6 sh",
        "the container starts",
    )?;
    player.expect_ping("trunkline exec ivlan_test5 ping -A -c 2 192.168.40.6", "containers can reach each other")?;
    player.expect_ping("trunkline exec ivlan_test6 ping -A -c 2 192.168.40.5", "ping also works in reverse")?;
    player.expect_ping("trunkline exec ivlan_test5 ping -A -c 2 192.168.40.1", "the router is reachable on VLAN 40")?;
    expect_tagged(player, &capture, 40, "192.168.40.5");
    player.expect_output("trunkline rm -f ivlan_test5 ivlan_test6", "both containers are removed", &[])?;
    player.expect_output("trunkline network rm ipvlan40", "the network is removed", &[])?;
    player.expect_output("ip -br link show foo", "Trunkline keeps the manually created interface", &["foo@eth0"])?;
    player.expect_output("ip link del foo", "the interface is deleted manually", &[]).map(drop)
}

/// Shows that Trunkline creates and deletes a VLAN interface along with its network.
pub(super) fn automatic_vlan(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.section("802.1Q trunking with an automatically created VLAN interface");
    player.note("List the interfaces before creating the network");
    player.run("ip -br link")?;
    let before = links(fixture)?;
    player.expect("eth0.215 does not exist yet", before == ["eth0", "eth1", "lo"]);
    player.expect_id(
        "trunkline network create -d macvlan --subnet=192.168.215.0/24 --subnet=192.168.217.0/24 \
         --gateway=192.168.215.1 --gateway=192.168.217.1 -o parent=eth0.215 -o macvlan_mode=bridge macnet215",
        "the network is created",
    )?;
    player.note("List the interfaces after creating the network");
    player.expect_output("ip -br link", "Trunkline created eth0.215", &["eth0.215@eth0"])?;
    player.expect_output(
        "ip -d link show eth0.215",
        "the interface is up and uses VLAN 215",
        &["vlan protocol 802.1Q id 215", ",UP,"],
    )?;
    connectivity(player, fixture)?;
    player.note("Remove all containers and networks");
    player.expect_output("trunkline rm -f `trunkline ps -qa`", "all containers are removed", &[])?;
    player.expect_output("trunkline network rm $(trunkline network ls -q)", "all networks are removed", &[])?;
    player.note("List the interfaces again");
    player.run("ip -br link")?;
    player.expect("eth0.215 is removed and the other interfaces remain", before == links(fixture)?);
    Ok(())
}

fn connectivity(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.note("Test connectivity in the first subnet");
    player.expect_id("trunkline run --net=macnet215 --ip=192.168.215.10 -itd sh", "the container starts")?;
    player.expect_ping(
        "trunkline run --net=macnet215 --ip=192.168.215.9 -it --rm ping -A -c 2 192.168.215.10",
        "the container is reachable",
    )?;
    player.note("Test connectivity in the second subnet");
    player.expect_id("trunkline run --net=macnet215 --ip=192.168.217.10 -itd sh", "the container starts")?;
    player.expect_ping(
        "trunkline run --net=macnet215 --ip=192.168.217.9 -it --rm ping -A -c 2 192.168.217.10",
        "the container is reachable",
    )?;
    player.note("Ping a server on a VLAN 215 access port of the switch");
    let on_trunk = fixture.switch.capture(&fixture.trunk)?;
    let on_access = fixture.server.capture("eth0")?;
    player.expect_ping(
        "trunkline run --net=macnet215 --ip=192.168.215.9 -it --rm ping -A -c 2 192.168.215.50",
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
