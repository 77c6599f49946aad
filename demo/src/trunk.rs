//! 802.1Q trunks: on a sub-interface made by hand, and on one that Trunkline makes.

use super::macvlan::echo_request_from;
use super::player::Player;
use super::stage::{Stage, links};
use lab::{Capture, Error};
use packet::Frame;

/// The slide "Manually Creating IP Links".
pub(super) fn made_by_hand(player: &mut Player<'_>, stage: &Stage) -> Result<(), Error> {
    player.section("802.1Q trunking with a manually created VLAN interface");
    player.prints("ip link add link eth0 name foo type vlan id 40", "the VLAN 40 interface is created", &[])?;
    player.prints("ip link set foo up", "the interface is up", &[])?;
    player.identifier(
        "trunkline network create -d ipvlan --subnet=192.168.40.0/24 --gateway=192.168.40.1 -o parent=foo ipvlan40",
        "the network is created",
    )?;
    let capture = stage.switch.capture(&stage.trunk)?;
    player.identifier(
        "trunkline run --net=ipvlan40 --ip=192.168.40.5 -itd --name ivlan_test5 sh",
        "the container starts",
    )?;
    player.identifier(
        "trunkline run --net=ipvlan40 --ip=192.168.40.6 -itd --name ivlan_test6 sh",
        "the container starts",
    )?;
    player.pings("trunkline exec ivlan_test5 ping -A -c 2 192.168.40.6", "containers can reach each other")?;
    player.pings("trunkline exec ivlan_test6 ping -A -c 2 192.168.40.5", "ping also works in reverse")?;
    player.pings("trunkline exec ivlan_test5 ping -A -c 2 192.168.40.1", "the router is reachable on VLAN 40")?;
    tagged_only(player, &capture, 40, "192.168.40.5");
    player.prints("trunkline rm -f ivlan_test5 ivlan_test6", "both containers are removed", &[])?;
    player.prints("trunkline network rm ipvlan40", "the network is removed", &[])?;
    player.prints("ip -br link show foo", "Trunkline keeps the manually created interface", &["foo@eth0"])?;
    player.prints("ip link del foo", "the interface is deleted manually", &[]).map(drop)
}

/// The slide "Automated 802.1q Trunk Provisioning".
pub(super) fn made_by_trunkline(player: &mut Player<'_>, stage: &Stage) -> Result<(), Error> {
    player.section("802.1Q trunking with an automatically created VLAN interface");
    player.note("List the interfaces before creating the network");
    player.run("ip -br link")?;
    let before = links(stage)?;
    player.expect("eth0.215 does not exist yet", before == ["eth0", "eth1", "lo"]);
    player.identifier(
        "trunkline network create -d macvlan --subnet=192.168.215.0/24 --subnet=192.168.217.0/24 \
         --gateway=192.168.215.1 --gateway=192.168.217.1 -o parent=eth0.215 -o macvlan_mode=bridge macnet215",
        "the network is created",
    )?;
    player.note("List the interfaces after creating the network");
    player.prints("ip -br link", "Trunkline created eth0.215", &["eth0.215@eth0"])?;
    player.prints(
        "ip -d link show eth0.215",
        "the interface is up and uses VLAN 215",
        &["vlan protocol 802.1Q id 215", ",UP,"],
    )?;
    connectivity(player, stage)?;
    player.note("Remove all containers and networks");
    player.prints("trunkline rm -f `trunkline ps -qa`", "all containers are removed", &[])?;
    player.prints("trunkline network rm $(trunkline network ls -q)", "all networks are removed", &[])?;
    player.note("List the interfaces again");
    player.run("ip -br link")?;
    player.expect("eth0.215 is removed and the other interfaces remain", before == links(stage)?);
    Ok(())
}

fn connectivity(player: &mut Player<'_>, stage: &Stage) -> Result<(), Error> {
    player.note("Test connectivity in the first subnet");
    player.identifier("trunkline run --net=macnet215 --ip=192.168.215.10 -itd sh", "the container starts")?;
    player.pings(
        "trunkline run --net=macnet215 --ip=192.168.215.9 -it --rm ping -A -c 2 192.168.215.10",
        "the container is reachable",
    )?;
    player.note("Test connectivity in the second subnet");
    player.identifier("trunkline run --net=macnet215 --ip=192.168.217.10 -itd sh", "the container starts")?;
    player.pings(
        "trunkline run --net=macnet215 --ip=192.168.217.9 -it --rm ping -A -c 2 192.168.217.10",
        "the container is reachable",
    )?;
    player.note("Ping a server on a VLAN 215 access port of the switch");
    let on_trunk = stage.switch.capture(&stage.trunk)?;
    let on_access = stage.server.capture("eth0")?;
    player.pings(
        "trunkline run --net=macnet215 --ip=192.168.215.9 -it --rm ping -A -c 2 192.168.215.50",
        "the server is reachable",
    )?;
    tagged_only(player, &on_trunk, 215, "192.168.215.9");
    let untagged: Vec<_> = requests(&on_access, "192.168.215.9");
    untagged.iter().for_each(|frame| player.seen("capture on server", frame));
    let bare = untagged.iter().all(|frame| frame.tags.is_empty());
    player.expect("both requests are untagged on the access port", bare && untagged.len() == 2);
    Ok(())
}

/// Expects two echo requests from `source` on the trunk, tagged with this VLAN.
fn tagged_only(player: &mut Player<'_>, capture: &Capture, vlan: u16, source: &str) {
    let seen = requests(capture, source);
    seen.iter().for_each(|frame| player.seen("capture on the trunk", frame));
    let tagged = seen.iter().all(|frame| frame.vlans() == [vlan]);
    player.expect(&format!("both requests have VLAN tag {vlan} on the trunk"), tagged && seen.len() == 2);
}

fn requests(capture: &Capture, source: &str) -> Vec<Frame> {
    let from_source = |frame: &Frame| echo_request_from(frame).is_some_and(|address| address.to_string() == source);
    capture.frames().into_iter().filter(from_source).collect()
}
