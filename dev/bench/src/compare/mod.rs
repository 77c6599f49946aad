//! Compares Trunkline with what users would choose instead, through the same commands and sockets that they use.
//!
//! The measured time is spent in the kernel and in other processes, so this program need not be optimized.

mod chart;
mod cni;
mod dhcp;
mod docker;
mod encrypted;
mod expose;
pub(crate) mod instructions;
mod lab;
mod lan;
mod lookup;
mod overlay;
mod podman;
mod progress;
mod report;
mod sample;
mod traffic;

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;

use crate::Error;

const NO_WIREGUARD: &str = "The encrypted overlay needs WireGuard, which this kernel lacks.\n\
    `cargo xtask bench instructions` measures it in a virtual machine.\n";

/// The arguments of `compare`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Parts to measure
    #[arg(long, value_name = "PART", value_delimiter = ',', value_enum, default_values_t = Part::value_variants())]
    only: Vec<Part>,
    /// Number of samples of each command; traffic and lookups get ten times as many
    #[arg(long, value_name = "N", default_value_t = 15, value_parser = clap::value_parser!(u16).range(1..=100))]
    rounds: u16,
    /// Number of times to measure each part, on new hosts; the results show the most typical run and the range
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    runs: u8,
    /// Number of networks to fill with Docker containers, at five containers for two networks
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=250))]
    networks: u16,
    /// Replace the table and the chart of the user guide in this directory
    #[arg(long, value_name = "DIR", conflicts_with = "only")]
    publish: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Part {
    /// Traffic and names across Docker hosts, against Swarm and a hand-built VXLAN
    Overlay,
    /// The traffic of an encrypted overlay, against WireGuard, if the kernel has it
    Encrypted,
    /// Commands and names, against netavark and aardvark-dns
    Podman,
    /// The traffic of rootless Podman, against pasta
    Rootless,
    /// Plugin calls, against the CNI reference plugins
    Cni,
    /// Commands, against Docker's macvlan driver
    Docker,
    /// A Compose project with leases and names, against Docker's macvlan driver with static addresses
    Lan,
    /// New Podman containers with leases, against netavark's DHCP proxy
    Dhcp,
    /// An exposed URL, against Caddy and Docker's published port
    Expose,
}

/// Runs the benchmark and returns its results as Markdown.
pub(crate) fn run(args: &Args) -> Result<String, Error> {
    let versions = lab::versions()?;
    // A step takes about 10% of this limit on two idle cores.
    let progress = progress::Progress::start(Duration::from_secs(120 + 10 * u64::from(args.rounds)));

    let mut runs_by_part = vec![Vec::new(); args.only.len()];
    let mut paragraphs = Vec::new();
    for number in 1..=args.runs {
        progress.step(&format!("Run {number} of {}", args.runs));
        let (parts, remarks) = measure(args, &progress)?;
        for (runs, rows) in runs_by_part.iter_mut().zip(parts) {
            runs.push(rows);
        }
        paragraphs = remarks;
    }
    let rows: Vec<_> = runs_by_part.iter().flat_map(|runs| report::combine(runs)).collect();
    paragraphs.insert(0, versions);

    let results = format!("{}\n{}", report::table(&rows), paragraphs.join("\n"));
    if let Some(guide) = &args.publish {
        chart::draw(&rows, &guide.join("images/benchmarks.svg"))?;
        report::publish(guide, "results", &format!("{}\n\n{results}", report::CHART))?;
    }
    Ok(results)
}

/// Measures each selected part once. Returns the rows of each part, and the paragraphs that follow the table.
fn measure(args: &Args, progress: &progress::Progress) -> Result<(Vec<Vec<report::Row>>, Vec<String>), Error> {
    let mut parts = Vec::new();
    let mut paragraphs = Vec::new();
    for part in &args.only {
        progress.step(&format!("Setting up: {part:?}"));
        let lab = if matches!(part, Part::Lan) { lab::Lab::with_default_router()? } else { lab::Lab::new()? };
        parts.push(match part {
            Part::Overlay => overlay::measure(&lab, progress, args.rounds)?,
            Part::Encrypted if encrypted::is_supported()? => {
                let results = encrypted::measure(&lab, progress, 10 * args.rounds)?;
                paragraphs.push(results.describe_frames());
                results.rows()
            }
            Part::Encrypted => {
                progress.step("Skipping the encrypted overlay: the kernel has no WireGuard");
                paragraphs.push(NO_WIREGUARD.into());
                Vec::new()
            }
            Part::Podman => podman::measure(&lab, progress, args.rounds)?,
            Part::Rootless => podman::measure_rootless(&lab, progress, args.rounds)?,
            Part::Cni => cni::measure(&lab, progress, args.rounds)?,
            Part::Docker => docker::measure(&lab, progress, args.rounds, args.networks)?,
            Part::Lan => lan::measure(&lab, progress, args.rounds)?,
            Part::Dhcp => dhcp::measure(progress)?,
            Part::Expose => {
                let (rows, memory) = expose::measure(&lab, progress, args.rounds)?;
                paragraphs.push(memory);
                rows
            }
        });
        progress.step("Cleaning up");
    }
    Ok((parts, paragraphs))
}
