//! Development tasks for contributors and CI, run as `cargo xtask COMMAND`.
#![forbid(unsafe_code)]

mod apt;
mod architecture;
mod bench;
mod bpf;
mod cargo;
mod deb;
mod demo;
mod deps;
mod dist;
mod error;
mod fuzz;
mod install;
mod lab;
mod lint;
mod probe;
mod process;
mod progress;
mod record;
mod release;
mod rootfs;
mod scratch;
mod setup;
mod sudo;
mod supervisor;
mod test;
mod vm;
mod web;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", about = "Build, install, test and benchmark Trunkline")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Build Trunkline and run a demo in private network namespaces
    Demo(demo::Args),
    /// Build the Debian package and install it on this machine
    Install(dist::Prebuilt),
    /// Run the unit tests and the main system tests, or more with --full
    Test(test::Args),
    /// Renew the recordings that the tests of `explain` replay, and their snapshots
    Record(record::Args),
    /// Test a rolling upgrade from an older commit
    Upgrade {
        /// The Git revision to upgrade from
        commit: String,
    },
    /// Run the tests that depend most on the kernel, in virtual machines with new Debian kernels
    Kernels {
        /// The kernel series, such as 6.12, or `newest`
        #[arg(default_values = vm::NEW_KERNELS)]
        series: Vec<String>,
    },
    /// Check formatting, clippy, TypeScript, the BPF object, the workflows, documentation, licenses and crate layering
    Lint,
    /// Check the crates and npm packages for security advisories
    Audit,
    /// Format the Rust code and its imports
    Fmt,
    /// Compile the BPF filter into its committed object file
    Bpf,
    /// Build the user guide into target/book
    Docs,
    /// Run a benchmark
    Bench(bench::Args),
    /// Run a command as root in a temporary virtual machine with a Debian kernel
    ///
    /// The guest sees this machine's files. Its writes are discarded, except in --rw directories. The exit code is the
    /// command's, 124 after a timeout, or 125 if the virtual machine fails.
    Vm(vm::Args),
    /// Run the fuzz targets
    Fuzz(fuzz::Args),
    /// Build the page of `trunkline web` and print its directory
    Web,
    /// Build the static release binaries and the web page, and print their directory
    Dist,
    /// Build the Debian package and print its path
    Deb(deb::Args),
    /// Build the packages, apt repository, installer, Docker plugins and guide of a release, and print their directory
    Release(release::Args),
    /// Check crate layering and the use of unsafe code
    Deps,
    /// Install the dependencies of the tests, lints and benchmarks in advance
    Setup,
    /// Run a command, and then remove its processes, temporary files and cgroups
    #[command(hide = true)]
    Supervise(supervisor::Args),
}

fn main() -> ExitCode {
    process::reset_inherited_settings();
    let command = Cli::parse().command;
    if !matches!(command, Command::Supervise(_))
        && let Err(error) = supervisor::forward_termination()
    {
        eprintln!("warning: failed to handle SIGTERM: {error}");
    }

    let result = match command {
        Command::Demo(args) => demo::run(&args),
        Command::Install(args) => install::run(&args).map(|()| 0),
        Command::Test(args) => test::run(&args),
        Command::Record(args) => record::run(&args),
        Command::Upgrade { commit } => test::upgrade(&commit),
        Command::Kernels { series } => test::kernels(&series),
        Command::Lint => lint::run().map(|()| 0),
        Command::Audit => lint::audit().map(|()| 0),
        Command::Fmt => lint::format(&[]).map(|()| 0),
        Command::Bpf => bpf::build().map(|()| 0),
        Command::Docs => lint::build_guide().map(|_| 0),
        Command::Bench(args) => bench::run(&args),
        Command::Vm(args) => vm::run(&args),
        Command::Fuzz(args) => fuzz::run(&args).map(|()| 0),
        Command::Web => web::build().map(|directory| println!("{}", directory.display())).map(|()| 0),
        Command::Dist => dist::run().map(|()| 0),
        Command::Deb(args) => deb::run(&args).map(|()| 0),
        Command::Release(args) => release::build(&args).map(|path| println!("{}", path.display())).map(|()| 0),
        Command::Deps => deps::run().map(|()| 0),
        Command::Setup => setup::everything().map(|()| 0),
        Command::Supervise(args) => supervisor::run(&args),
    };
    match result {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(error.exit_code())
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    /// Without this test, clap would detect conflicts such as duplicate groups only when a subcommand is used.
    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
