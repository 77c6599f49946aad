//! Runs the `trunkline` binary named by `TRUNKLINE_BIN` on simulated networks and checks the results.
//!
//! Each demo has private network namespaces and its own daemons, so it does not affect this machine's network.

#![forbid(unsafe_code)]

mod docker;
mod lan;
mod mdns;
mod options;
mod overlay;
mod player;
mod prerequisites;
mod runtime;
mod shell;
mod signals;
mod svg;
mod terminal;
mod tour;
mod vm;
mod web;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use options::Options;

#[derive(Debug, Parser)]
#[command(name = "trunkline-demo", version, about = "Run a Trunkline demo in private network namespaces")]
enum Command {
    /// A short tour with Docker: macvlan, a VLAN trunk with ipvlan, a VXLAN overlay and `explain`
    Tour(tour::Args),
    /// The tour's chapter about the VLAN trunk, for a virtual machine
    TourInVm(vm::Args),
    /// The slides' Docker commands: macvlan, ipvlan L2 and L3, and VLAN trunks
    Lan(Options),
    /// The chapters of the LAN demo, for a virtual machine
    LanInVm(vm::Args),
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
        Command::TourInVm(args) => tour::trunk::run_in_vm(&args).map_err(Into::into),
        Command::Lan(options) => lan::run(&options),
        Command::LanInVm(args) => lan::run_in_vm(&args).map_err(Into::into),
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
