//! Counts the instructions of encrypted traffic, which needs neither WireGuard in the host's kernel nor an idle host.
//!
//! It runs in a virtual machine whose clock advances by one nanosecond per instruction, so times are counts.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use super::encrypted::{self, CONTENDERS, Results};
use super::lab::{self, Lab};
use super::progress::Progress;
use super::report;
use super::traffic::TRANSFER_BYTES;
use crate::Error;

/// The variable with which xtask confirms that the clock counts instructions.
const ICOUNT_ENV: &str = "TRUNKLINE_BENCH_ICOUNT";

/// Counts vary much less than times, and each sample takes seconds to emulate.
const SAMPLES: u16 = 3;

/// The arguments of `instructions`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Replace the table of the user guide in this directory
    #[arg(long, value_name = "DIR")]
    publish: Option<PathBuf>,
}

/// Runs the benchmark and returns its results as Markdown.
pub(crate) fn run(args: &Args) -> Result<String, Error> {
    if env::var_os(ICOUNT_ENV).is_none() {
        let message = "this machine's clock does not count instructions; hint: run `cargo xtask bench instructions`";
        return Err(Error::Other(message.into()));
    }

    // Without AVX2, a transfer takes up to a third more instructions.
    let cpu = fs::read_to_string("/proc/cpuinfo").map_err(Error::io("read /proc/cpuinfo"))?;
    if !cpu.contains(" avx2") {
        return Err(Error::Other("the emulated CPU lacks AVX2; hint: install QEMU 7.2 or later".into()));
    }

    let progress = Progress::start(Duration::from_secs(300));
    progress.step("Setting up");
    let table = table(&encrypted::measure(&Lab::new()?, &progress, SAMPLES)?);

    let script = r#"echo "Counted on $(date -I) with Linux $(uname -r | cut -d. -f1,2).""#;
    let results = format!("{table}\n{}", lab::output(Command::new("sh").args(["-ec", script]))?);
    if let Some(guide) = &args.publish {
        report::publish(guide, "instructions", &results)?;
    }
    Ok(results)
}

/// Formats a Markdown table, in thousands of instructions.
fn table(results: &Results) -> String {
    let mut text = String::from("| Network | TCP, per KiB | UDP packet | Round trip | Received TCP frame |\n");
    text += "|---|--:|--:|--:|--:|\n";
    for (position, name) in CONTENDERS.iter().enumerate() {
        let tcp = thousands(results.transfers[position]) / (TRANSFER_BYTES >> 10) as f64;
        let udp = thousands(results.datagrams[position]);
        let round_trip = thousands(results.round_trips[position]);
        let frame = results.frame_sizes[position] as f64 / 1e3;
        text += &format!("| {name} | {tcp:.1} | {udp:.1} | {round_trip:.1} | {frame:.1} kB |\n");
    }
    text
}

fn thousands(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nanosecond_is_an_instruction() {
        let results = Results {
            transfers: [Duration::from_nanos(45_800 * (TRANSFER_BYTES as u64 / 1024)); 3],
            datagrams: [Duration::from_nanos(57_400); 3],
            round_trips: [Duration::from_nanos(151_000); 3],
            frame_sizes: [14_500; 3],
        };
        assert_eq!(table(&results).lines().nth(2), Some("| Trunkline | 45.8 | 57.4 | 151.0 | 14.5 kB |"));
    }
}
