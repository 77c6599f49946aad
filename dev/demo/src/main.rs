//! Runs the `trunkline` binary named by `TRUNKLINE_BIN` on simulated networks and checks the results.
//!
//! Each demo has private network namespaces and its own daemons, so it does not affect this machine's network.

#![forbid(unsafe_code)]

mod cleanup;
mod docker;
mod fixture;
mod ipam;
mod ipvlan;
mod macvlan;
mod mdns;
mod overlay;
mod player;
mod prerequisites;
mod restart;
mod routed;
mod shell;
mod signals;
mod svg;
mod tools;
mod tour;
mod trunk;
mod web;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use fixture::Fixture;
use player::Player;
use testkit::TestDaemon;

#[derive(Debug, Parser)]
#[command(name = "trunkline-demo", version, about = "Run a Trunkline demo in private network namespaces")]
enum Command {
    /// A short tour with Docker: macvlan, a VLAN trunk with ipvlan, a VXLAN overlay and `explain`
    Tour(tour::Args),
    /// The tour's chapter about the VLAN trunk, for a virtual machine
    Trunk {
        /// Use `trunkline run` instead of Docker
        #[arg(long)]
        without_docker: bool,
    },
    /// macvlan, ipvlan and VLAN trunks in depth
    Lan,
    /// An overlay between two Docker hosts with Consul, observed by a Serf agent
    Overlay,
    /// A root shell on two hosts with Docker and Trunkline, a router and a laptop
    Shell {
        /// The Debian package to install on the hosts
        #[arg(long, env = "TRUNKLINE_DEB", value_name = "FILE")]
        package: PathBuf,
    },
    /// A cluster that keeps running, with its live map in your browser
    Web {
        /// Address of the web server. Port 0 selects a free port
        #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:0")]
        listen: String,
    },
}

/// Runs the selected demo and exits with code 1 if any check fails.
fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Tour(args) => tour::run(&args),
        Command::Trunk { without_docker } => tour::trunk_vm::run_alone(without_docker).map_err(Into::into),
        Command::Lan => lan().map_err(Into::into),
        Command::Overlay => overlay::overlay().map_err(Into::into),
        Command::Shell { package } => shell::run(&package),
        Command::Web { listen } => web::run(&listen),
    };
    result.map_or_else(
        |error| {
            print_error(&error.to_string());
            ExitCode::FAILURE
        },
        ExitCode::from,
    )
}

fn print_error(line: &str) {
    eprintln!("trunkline-demo: {line}");
}

fn lan() -> Result<u8, testkit::Error> {
    let missing = prerequisites::missing()?;
    if !missing.is_empty() {
        for line in &missing {
            print_error(line);
        }
        return Ok(1);
    }
    let started = Instant::now();
    let fixture = Fixture::build()?;
    let daemon = TestDaemon::start(&fixture.host)?;
    let mut player = Player::new(vec![daemon]);
    let outcome = play(&mut player, &fixture);
    if let Err(error) = outcome {
        player.record_abort(&error);
    }
    Ok(player.summary(started.elapsed()))
}

fn play(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), testkit::Error> {
    let links = fixture::show(player, fixture)?;
    macvlan::bridge(player, fixture)?;
    macvlan::routed_without_nat(player, fixture)?;
    restart::under_traffic(player, fixture)?;
    tools::run_diagnostics(player, fixture)?;
    macvlan::host_access(player, fixture)?;
    ipam::ip_range(player)?;
    ipam::aux_address(player)?;
    ipvlan::l2(player, fixture)?;
    trunk::manual_vlan(player, fixture)?;
    trunk::automatic_vlan(player, fixture)?;
    routed::dual_stack(player, fixture)?;
    cleanup::remove_all(player, fixture, &links)
}
