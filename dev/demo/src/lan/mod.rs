//! Replays the slides "New Docker Network Drivers: Macvlan & Ipvlan" with Docker.
//!
//! The commands differ from those of the slides only as `design/origins.md` describes. The demo also checks a few
//! things that the slides only claim or leave out, and uses `ping -A` for those to save time.

mod cleanup;
mod container;
mod fixture;
mod ipam;
mod ipvlan;
pub(super) mod macvlan;
mod restart;
mod routed;
mod tools;
mod trunk;

use std::io;
use std::time::Instant;

use fixture::Fixture;
use testkit::Error;

use crate::options::Options;
use crate::player::{Player, print_line};
use crate::{docker, prerequisites, vm};

/// The binaries that the LAN demo requires, and their Debian packages.
const PROGRAMS: &[(&str, &str)] = &[
    ("ip", "iproute2"),
    ("ping", "iputils-ping"),
    ("busybox", "busybox-static"),
    ("script", "bsdutils"),
    ("nmap", "nmap"),
    ("fping", "fping"),
    ("traceroute", "traceroute"),
];

const INTRODUCTION: &str = "
This demo types the Docker commands of the slides \"New Docker Network Drivers: Macvlan & Ipvlan\", with Trunkline's
drivers in place of Docker's and with BusyBox in place of Alpine. The file design/origins.md lists the other changes.
The demo runs in private namespaces. It does not change your own network, or use your own Docker daemon.";

/// The starts of the commands that create a network. The slides have `-d macvlan` and `-d ipvlan` here.
const CREATE_MACVLAN: &str = "docker network create -d trunkline-macvlan --ipam-driver trunkline \\\n   ";
const CREATE_IPVLAN: &str = "docker network create -d trunkline-ipvlan --ipam-driver trunkline \\\n   ";

/// Runs the demo and returns its exit code.
pub(super) fn run(options: &Options) -> Result<u8, Box<dyn std::error::Error>> {
    if let Some(message) = prerequisites::programs_missing(PROGRAMS) {
        return Err(message.into());
    }
    let started = Instant::now();
    print_line(format_args!("{INTRODUCTION}\n{}", fixture::TOPOLOGY));

    if let Some(missing) = prerequisites::missing_for_lan()? {
        if !options.from_vm {
            let hint = "use `cargo xtask demo lan` to run the demo in a virtual machine";
            return Err(format!("this kernel lacks {missing}; hint: {hint}").into());
        }
        print_line(format_args!("This kernel lacks {missing}, so the demo runs in a virtual machine."));
        let mut player = Player::new(Vec::new());
        vm::replay(&mut player, io::BufReader::new(io::stdin()));
        options.enforce_strict(&mut player);
        return Ok(player.summary(started.elapsed()));
    }

    let fixture = Fixture::build()?;
    let mut player = Player::new(vec![docker::start_daemon(&fixture.host, &[])?]);
    let _engines = options.start_docker(&mut player, &[&fixture.host])?;
    if let Err(error) = play(&mut player, &fixture) {
        player.record_abort(&error);
    }
    options.enforce_strict(&mut player);
    Ok(player.summary(started.elapsed()))
}

/// Plays the chapters inside the virtual machine, and returns the exit code.
pub(super) fn run_in_vm(args: &vm::Args) -> Result<u8, Error> {
    let fixture = Fixture::build()?;
    vm::play(args, &fixture.host, |player| play(player, &fixture))
}

fn play(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    fixture::show(player, fixture)?;
    macvlan::bridge(player, fixture)?;
    macvlan::static_address(player, fixture)?;
    tools::run_diagnostics(player, fixture)?;
    restart::under_traffic(player, fixture)?;
    macvlan::host_access(player, fixture)?;
    ipvlan::l2(player, fixture)?;
    ipam::ip_range(player)?;
    ipam::aux_address(player)?;
    trunk::manual_vlan(player, fixture)?;
    trunk::automatic_vlan(player, fixture)?;
    routed::dual_stack(player, fixture)?;

    player.section("Clean up");
    cleanup::remove_all(player, fixture)?;
    player.expect_output("trunkline check", "the kernel state matches the store", &[]).map(drop)
}
