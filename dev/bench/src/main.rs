//! Benchmarks that compare Trunkline with its alternatives, and measure how it scales.
//!
//! They require root. They only report results and never fail because of a slow measurement.

#![forbid(unsafe_code)]

mod compare;
mod daemon;
mod error;
mod scale;
mod table;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use error::Error;

#[derive(Parser)]
#[command(name = "trunkline-bench", version, about = "Run the Trunkline benchmarks (requires root)")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Compare Trunkline with Swarm, WireGuard, pasta, and the drivers and DNS servers of Docker, Podman and CNI
    Compare(compare::Args),
    /// Count the instructions of encrypted traffic, in the virtual machine of `cargo xtask bench instructions`
    Instructions(compare::instructions::Args),
    /// Measure how the cost of a host grows with hosts, endpoints and networks, and draw charts
    Scale(scale::Args),
}

fn main() -> ExitCode {
    let outcome = match Cli::parse().command {
        Command::Compare(args) => compare::run(&args),
        Command::Instructions(args) => compare::instructions::run(&args),
        Command::Scale(args) => scale::run(&args),
    };
    match outcome {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("trunkline-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
