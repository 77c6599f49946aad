//! The README's trunk: a macvlan network on one VLAN, and an ipvlan L3 network on another.

use testkit::{Error, Lan};

use crate::player::{Player, no_packet_loss};
use crate::prerequisites::KernelSupport;
use crate::trunk::requests;

/// Shows the trunk, or says where to see it if the kernel cannot.
pub(super) fn play(player: &mut Player<'_>, lan: &Lan) -> Result<(), Error> {
    if let Some(missing) = KernelSupport::probe()?.missing_for_trunk() {
        player.print("");
        player.print(format!("This kernel lacks {missing}. `cargo xtask demo lan` shows a VLAN trunk in a VM."));
        return Ok(());
    }
    lan.add_vlans()?;
    let _remote = lan.add_remote_host()?;

    player.section("802.1Q trunk: macvlan on VLAN 20, and ipvlan L3 on VLAN 30");
    player.set_up(
        "trunkline network create -d macvlan -o parent=eth0.20 --subnet 192.168.20.0/24 \\\n    \
         --gateway 192.168.20.1 vlan20",
    )?;
    let ping = "trunkline run --rm --net vlan20 --ip 192.168.20.2 ping -c 1 192.168.20.1";
    let is_tagged = crosses_trunk(player, lan, ping, "192.168.20.2", 20)?;
    player.expect("the router gets the ping with VLAN tag 20, and answers", is_tagged);

    player.set_up(
        "trunkline network create -d ipvlan -o parent=eth0.30 --subnet 10.30.0.0/24 \\\n    \
         -o ipvlan_mode=l3 routed",
    )?;
    player.set_up("ip address add 192.168.30.10/24 dev eth0.30")?;
    player.set_up("ip route add default via 192.168.30.1 metric 5000")?;
    let ping = "trunkline run --rm --net routed --ip 10.30.0.2 ping -c 1 203.0.113.10";
    let is_tagged = crosses_trunk(player, lan, ping, "10.30.0.2", 30)?;
    player.expect("a host beyond the router answers, through VLAN 30 and without NAT", is_tagged);
    Ok(())
}

/// Runs `ping`, and returns whether it was answered and the router received it from `source` with the tag `vlan`.
fn crosses_trunk(player: &mut Player<'_>, lan: &Lan, ping: &str, source: &str, vlan: u16) -> Result<bool, Error> {
    let capture = lan.router.capture("eth0")?;
    let output = player.run(&format!("{ping} | grep loss"))?;
    let is_tagged = requests(&capture, source).iter().any(|frame| frame.vlans() == [vlan]);
    Ok(no_packet_loss(&output.stdout) && is_tagged)
}
