//! `cargo xtask test`: builds all tests once, then runs the host and virtual machine suites concurrently.
//!
//! cargo-nextest schedules, retries and times out the tests within each suite; see `.config/nextest.toml`.

mod build;
mod output;
mod power_loss;
mod runner;
mod suite;
mod upgrade;

use std::thread;
use std::time::Instant;

use crate::error::Error;
use crate::progress::{self, phase};
use crate::setup::{self, packages};
use crate::{probe, rootfs};

use build::Build;
use output::Tally;
use runner::Runner;
use suite::{Suite, VmTests};

/// The cargo argument that enables the targets of the `system-tests` crate.
pub(crate) const ENABLE_SYSTEM_TESTS: &str = "--features=trunkline-system-tests/system-tests";

/// The arguments of `cargo xtask test`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run only tests whose name contains one of these strings, such as `dhcp::`
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
    /// Run only tests that match a nextest filterset, such as `package(trunkline-engine)`
    #[arg(short = 'E', long, value_name = "EXPR")]
    filterset: Option<String>,
    /// Run the extended suite instead: long chaos runs, all differential tests, slow VM tests, a second kernel, power
    /// loss, a real reboot, a rolling upgrade, Nomad and Kubernetes
    #[arg(long)]
    extended: bool,
    /// Run all `vm::` tests in a virtual machine with this kernel, even if the host kernel could run them
    #[arg(long, value_name = "SERIES", conflicts_with = "extended")]
    vm_kernel: Vec<String>,
    /// Do not repeat the Docker and Podman tests with the latest versions from Debian sid
    #[arg(long)]
    skip_latest_runtimes: bool,
}

impl Args {
    /// Combines the user's filters into one nextest filterset. Returns `None` if there are none.
    fn selection(&self) -> Option<String> {
        let names: Vec<String> = self.filters.iter().map(|name| format!("test(~{name})")).collect();
        let names = (!names.is_empty()).then(|| names.join(" | "));
        let parts = names.into_iter().chain(self.filterset.clone());
        parts.reduce(|left, right| format!("({left}) & ({right})"))
    }
}

/// Runs the selected tests and returns the exit code.
pub(crate) fn run(args: &Args) -> Result<u8, Error> {
    let started = Instant::now();
    let build = prepare(!args.skip_latest_runtimes)?;
    let latest_runtimes = (!args.skip_latest_runtimes).then(rootfs::newest).transpose()?;
    let queues = if args.extended {
        let has_platforms = setup::for_platform_tests()?;
        rootfs::install_bootable()?;
        suite::extended(&upgrade::build_old_version(upgrade::BASELINE)?, latest_runtimes.as_deref(), has_platforms)
    } else {
        let vm_tests = match args.vm_kernel.as_slice() {
            [] if probe::full_kernel()? => VmTests::OnHost,
            [] => VmTests::Quick,
            kernels => VmTests::All(kernels),
        };
        suite::standard(&vm_tests, latest_runtimes.as_deref())
    };
    run_queues(&Runner::new(build, args.selection())?, &queues, &[suite::lifecycle(args.extended)], started)
}

/// Runs the rolling upgrade test from `commit` to the working tree and returns the exit code.
pub(crate) fn upgrade(commit: &str) -> Result<u8, Error> {
    let started = Instant::now();
    let runner = Runner::new(prepare(false)?, None)?;
    run_queues(&runner, &[vec![suite::upgrade(&upgrade::build_old_version(commit)?)]], &[], started)
}

/// Builds the tests while their dependencies are being downloaded.
fn prepare(latest_runtimes: bool) -> Result<Build, Error> {
    setup::require_root_on_debian("installs packages and creates network namespaces and virtual machines")?;
    setup::require_namespaces()?;
    packages::install(&[packages::BUILD, packages::WEB])?;
    let install = || setup::for_tests().and_then(|()| latest_runtimes.then(rootfs::newest).transpose());
    let (installed, build) = progress::join(install, || phase("Building the tests", Build::new));
    installed.and(build)
}

/// Runs the queues concurrently, and the suites of each queue in order. Then runs the `last` suites.
fn run_queues(runner: &Runner, queues: &[Vec<Suite>], last: &[Suite], started: Instant) -> Result<u8, Error> {
    let run_queue = |queue: &[Suite]| queue.iter().map(|suite| runner.run(suite)).collect::<Vec<_>>();
    let mut total = Tally::default();
    thread::scope(|scope| {
        let threads: Vec<_> = queues.iter().map(|queue| scope.spawn(|| run_queue(queue))).collect();
        for thread in threads {
            let tallies = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            tallies.into_iter().for_each(|tally| total.add(tally));
        }
    });
    run_queue(last).into_iter().for_each(|tally| total.add(tally));
    if total.passed + total.failed == 0 {
        return Err(Error::Usage("no test matches the filters; slow tests need --extended".to_owned()));
    }
    progress::print_durations(started.elapsed());
    println!();
    total.problems.iter().for_each(|line| println!("{line}"));
    println!("{} passed, {} failed", total.passed, total.failed);
    Ok(u8::from(total.failed > 0))
}
