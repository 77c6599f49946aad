//! The README's trunk: a macvlan network on one VLAN, and an ipvlan L3 network on another.

use std::io;

use packet::Frame;
use testkit::{Error, Lan};

use crate::lan::macvlan::echo_request_from;
use crate::player::{Player, no_packet_loss, print_line};
use crate::prerequisites::KernelSupport;
use crate::vm;

const CREATE_BRIDGED: &str = "docker network create -d trunkline-macvlan --ipam-driver trunkline \\
    -o parent=eth0.20 --subnet 192.168.20.0/24 --gateway 192.168.20.1 vlan20";
const PING_ROUTER: &str = "docker run --rm --network vlan20 busybox ping -c 1 192.168.20.1";
const CREATE_ROUTED: &str = "docker network create -d trunkline-ipvlan --ipam-driver trunkline \\
    -o parent=eth0.30 -o ipvlan_mode=l3 --subnet 10.30.0.0/24 routed";
const PING_INTERNET: &str = "docker run --rm --network routed busybox ping -c 1 1.1.1.1";

/// Shows the chapter, from the virtual machine's output if `is_in_vm`.
pub(super) fn play(player: &mut Player<'_>, lan: &Lan, is_in_vm: bool) -> Result<(), Error> {
    player.section("802.1Q trunk: macvlan on VLAN 20, and ipvlan L3 on VLAN 30");
    let Some(missing) = KernelSupport::probe()?.missing_for_trunk() else {
        return connect_vlans(player, lan);
    };
    if is_in_vm {
        print_line(format_args!("This kernel lacks {missing}, so this chapter runs in a virtual machine."));
        vm::replay(player, io::BufReader::new(io::stdin()));
        return Ok(());
    }
    player
        .fall_back(&format!("This kernel lacks {missing}. `cargo xtask demo` runs this chapter in a virtual machine."));
    Ok(())
}

/// Plays only this chapter's commands inside the virtual machine, and returns the exit code.
pub(crate) fn run_in_vm(args: &vm::Args) -> Result<u8, Error> {
    let lan = Lan::new()?;
    vm::play(args, &lan.host1, |player| connect_vlans(player, &lan))
}

fn connect_vlans(player: &mut Player<'_>, lan: &Lan) -> Result<(), Error> {
    lan.add_vlans()?;
    let _remote = lan.add_remote_host()?;

    player.on("host1").set_up(CREATE_BRIDGED)?;
    let is_tagged = crosses_trunk(player, lan, PING_ROUTER, "192.168.20.", 20)?;
    player.expect("the router receives the ping with VLAN tag 20, and answers", is_tagged);

    player.set_up(CREATE_ROUTED)?;
    player.set_up("ip address add 192.168.30.10/24 dev eth0.30")?;
    player.set_up("ip route add default via 192.168.30.1 metric 5000")?;
    let is_tagged = crosses_trunk(player, lan, PING_INTERNET, "10.30.0.", 30)?;
    player.expect("a simulated host beyond the router answers, through VLAN 30 and without NAT", is_tagged);
    Ok(())
}

/// Runs `ping`, and returns whether it was answered, and reached the router with the tag `vlan` from an address that
/// starts with `source`.
fn crosses_trunk(player: &mut Player<'_>, lan: &Lan, ping: &str, source: &str, vlan: u16) -> Result<bool, Error> {
    let capture = lan.router.capture("eth0")?;
    let output = player.run(&format!("{ping} | grep loss"))?;
    let is_expected = |frame: &Frame| {
        let sender = echo_request_from(frame);
        frame.vlans() == [vlan] && sender.is_some_and(|address| address.to_string().starts_with(source))
    };
    Ok(no_packet_loss(&output.stdout) && capture.count(is_expected) > 0)
}
