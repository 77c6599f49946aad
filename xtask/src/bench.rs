//! `cargo xtask bench`: measures the shipped binaries against their peers.

use std::env;
use std::path::{Path, PathBuf};

use clap::ValueEnum;

use crate::error::Error;
use crate::{cargo, dist, lab, rootfs, setup, vm};

/// The arguments of `cargo xtask bench`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The benchmark to run
    #[arg(value_enum)]
    benchmark: Benchmark,
    #[command(flatten)]
    prebuilt: dist::Prebuilt,
    /// Arguments for `trunkline-bench`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Benchmark {
    /// Trunkline against Swarm, WireGuard, pasta, and the drivers and DNS servers of Docker, Podman and CNI
    Compare,
    /// Instructions of the encrypted overlay and of WireGuard, counted in an emulated machine
    Instructions,
    /// Cost per host as the numbers of hosts, endpoints and networks grow
    Scale,
}

/// Runs the benchmark and returns its exit code.
pub(crate) fn run(args: &Args) -> Result<u8, Error> {
    lab::require()?;
    setup::for_benchmarks()?;
    let binaries = args.prebuilt.or_build(|| match args.benchmark {
        // The daemon only sets up the network that this benchmark measures.
        Benchmark::Instructions => cargo::build_like_tests(&["trunkline"]),
        Benchmark::Compare | Benchmark::Scale => dist::build(dist::Profile::Release),
    })?;
    let mut variables =
        vec![("TRUNKLINE_BIN", binaries.join("trunkline")), ("TRUNKLINE_CNI_BIN", binaries.join("trunkline-cni"))];

    let directory = match args.benchmark {
        Benchmark::Compare => {
            lab::load_bridge_filter()?;
            variables.push(("TRUNKLINE_LAB_RUNTIMES", rootfs::for_benchmark()?));
            cargo::build_like_tests(&["trunkline-bench"])?
        }
        Benchmark::Instructions => cargo::build_like_tests(&["trunkline-bench"])?,
        // This benchmark runs engines in its own process.
        Benchmark::Scale => cargo::build_optimized("trunkline-bench")?,
    };

    let mut command = vec![directory.join("trunkline-bench").display().to_string()];
    command.extend(args.benchmark.to_possible_value().map(|value| value.get_name().to_owned()));
    command.extend(args.arguments.iter().cloned());
    if args.benchmark == Benchmark::Instructions {
        return count_instructions(command, &variables);
    }
    lab::run(command, &variables)
}

/// Runs `command` on the newest kernel of the tests, with a clock that counts instructions.
fn count_instructions(command: Vec<String>, variables: &[(&str, PathBuf)]) -> Result<u8, Error> {
    // The guest's other writes are discarded.
    let mut rw = Vec::new();
    if let Some(guide) = publish_directory(&command) {
        rw.push(guide.canonicalize().map_err(Error::file("open", guide))?);
    }

    let mut env = vec![("TRUNKLINE_BENCH_ICOUNT".to_owned(), "1".to_owned())];
    env.extend(variables.iter().map(|(name, path)| ((*name).to_owned(), path.display().to_string())));

    let [.., kernel] = vm::KERNELS;
    let directory = env::current_dir().map_err(Error::file("find", "."))?;
    let job = vm::Job::new(kernel, &directory, lab::wrap(command)?);
    vm::run_here(&vm::Job { rw, env, accel: vm::Accel::Benchmark, ..job })
}

/// Returns the value of the `--publish` option.
fn publish_directory(command: &[String]) -> Option<&Path> {
    let position = command.iter().position(|word| word.starts_with("--publish"))?;
    match command[position].split_once('=') {
        Some((_, value)) => Some(Path::new(value)),
        None => command.get(position + 1).map(Path::new),
    }
}
