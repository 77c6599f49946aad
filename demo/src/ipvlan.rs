//! ipvlan in its mode l2.

use super::player::{Player, nothing_lost};
use super::stage::Stage;
use lab::Error;

/// The slide "Ipvlan L2 Mode".
pub(super) fn l2(player: &mut Player<'_>, stage: &Stage) -> Result<(), Error> {
    player.section("Ipvlan L2 mode");
    player.identifier(
        "trunkline network create -d ipvlan --subnet=192.168.1.0/24 --gateway=192.168.1.1 -o ipvlan_mode=l2 \
         -o parent=eth0 db_net",
        "the network is created",
    )?;
    player.identifier("trunkline run --net=db_net --ip=192.168.1.60 --name db -itd sh", "the container starts")?;
    let mac = stage.host.mac("eth0")?.to_string();
    player.prints(
        "trunkline exec db ip a show eth0",
        &format!("the container has its own IP address and shares the parent's MAC address {mac}"),
        &["inet 192.168.1.60/24", &mac],
    )?;
    player.pings("trunkline exec db ping -A -c 2 192.168.1.1", "the router is reachable")?;
    player.prints(
        "trunkline exec db ip neigh",
        "ARP resolved the router's MAC address",
        &["192.168.1.1 dev eth0 lladdr"],
    )?;
    player.pings("trunkline run --net=db_net -it --rm ping -A -c 2 192.168.1.60", "containers can reach each other")?;
    player.pings(
        "trunkline run --net=db_net -it --rm ping -A -c 2 203.0.113.10",
        "a host behind the router is reachable",
    )?;
    let output = player.run_on(&stage.laptop, "ping -A -c 2 192.168.1.60")?;
    player.expect("the laptop can reach the container", nothing_lost(&output.stdout));
    let output = player.run("trunkline network create -d macvlan --subnet=192.168.5.0/24 -o parent=eth0 mixed")?;
    player.expect(
        "the network is rejected because macvlan and ipvlan cannot share a parent interface",
        output.code() == Some(1) && output.stderr.contains("eth0"),
    );
    player.prints("trunkline rm -f db", "the container is removed", &[])?;
    player.prints("trunkline network rm db_net", "the network is removed", &[]).map(drop)
}
