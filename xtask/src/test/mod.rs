//! `cargo xtask test`: builds the selected tests once, then runs the host and virtual machine suites concurrently.
//!
//! cargo-nextest schedules and times out the tests within each suite; see `.config/nextest.toml`.

mod build;
mod needs;
mod output;
mod partition;
mod power_loss;
mod prepare;
mod runner;
mod slow_machine;
mod suite;
mod summary;
mod targets;
mod tier;
mod upgrade;

use std::thread;
use std::time::Instant;

pub(crate) use needs::Need;
use output::Tally;
use partition::Partition;
use prepare::Preparation;
use runner::Runner;
use slow_machine::SlowMachine;
use suite::{Suite, VmTests};
use tier::{DEFAULT_SYSTEM_TESTS, Tier};

use crate::error::Error;
use crate::progress::{self, phase};
use crate::setup::cargo_tools::NEXTEST;
use crate::{lab, probe};

/// The arguments of `cargo xtask test`.
#[derive(clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "command-line flags")]
pub(crate) struct Args {
    /// Run only tests whose name contains one of these strings, such as `dhcp::`, from the full tier
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
    /// Run only tests that match a nextest filterset, such as `package(trunkline-engine)`
    #[arg(short = 'E', long, value_name = "EXPR")]
    filterset: Option<String>,
    /// Also run the slower system tests
    #[arg(long, group = "tier")]
    full: bool,
    /// Run only the tests that --full adds
    #[arg(long, group = "tier")]
    remaining: bool,
    /// Leave out the slow tests that xtask/src/test/tier.rs names, as CI on a single machine does
    #[arg(long, conflicts_with = "extended")]
    skip_slow: bool,
    /// Run the extended suite instead: long random tests, the latest runtimes, slow VM tests, other kernels, power
    /// loss, a real reboot, a rolling upgrade, the release artifacts, Nomad and Kubernetes
    #[arg(long, group = "tier")]
    extended: bool,
    /// Run all `vm::` tests in a virtual machine with this kernel, even if the host kernel could run them
    #[arg(long, value_name = "SERIES", conflicts_with = "extended")]
    vm_kernel: Vec<String>,
    /// Do not repeat the Docker and Podman tests with the latest versions from Debian sid
    #[arg(long, requires = "extended")]
    skip_latest_runtimes: bool,
    /// Run only one of N parts of the tests, so that N machines can share them
    #[arg(long, value_name = "PART/N")]
    partition: Option<Partition>,
    /// Run only the engine's tests, and simulate a slow machine for them
    #[arg(long, value_name = "HOW", conflicts_with_all = ["extended", "vm_kernel"])]
    slow_machine: Option<SlowMachine>,
}

impl Args {
    fn is_filtered(&self) -> bool {
        !self.filters.is_empty() || self.filterset.is_some()
    }

    fn tier(&self) -> Tier {
        match self {
            Self { remaining: true, .. } => Tier::Remaining,
            _ if self.full || self.extended || self.is_filtered() => Tier::Full,
            _ => Tier::Default,
        }
    }

    /// Combines the tier and the user's filters into one nextest filterset.
    fn selection(&self) -> String {
        let names: Vec<String> = self.filters.iter().map(|name| format!("test(~{name})")).collect();
        let names = (!names.is_empty()).then(|| names.join(" | "));
        let parts =
            names.into_iter().chain(self.filterset.clone()).chain(self.skip_slow.then(tier::without_slow_tests));
        parts.fold(self.tier().filter(), |left, right| format!("({left}) & ({right})"))
    }

    /// Returns the suites as queues that run concurrently.
    fn queues(&self, has_lab: bool) -> Result<Vec<Vec<Suite>>, Error> {
        if self.extended {
            return Ok(suite::extended(!self.skip_latest_runtimes));
        }
        let vm_tests = match self.vm_kernel.as_slice() {
            [] if !has_lab || probe::full_kernel()? => VmTests::OnHost,
            [] => VmTests::Quick,
            kernels => VmTests::All(kernels),
        };
        let has_doctests = !self.is_filtered() && !self.remaining && self.partition.is_none_or(Partition::is_first);
        let mut queues = suite::standard(&vm_tests, has_doctests);
        if (self.full || self.remaining) && !self.is_filtered() {
            // Each emulated machine saturates a core, so this one follows the others.
            queues[0].push(suite::with_common_modules());
        }
        Ok(queues)
    }
}

/// Runs the selected tests and returns the exit code.
pub(crate) fn run(args: &Args) -> Result<u8, Error> {
    let started = Instant::now();
    let targets = targets::matching(&args.filters)?;
    if targets.is_empty() && !args.filters.is_empty() {
        return Err(no_tests());
    }

    if let Some(how) = args.slow_machine {
        return run_on_slow_machine(args, &targets, how);
    }

    // sudo asks for its password here, while the user is still watching.
    let mut preparation = Preparation::default();
    let has_lab = preparation.has_lab();
    // This may call apt, so it must not run concurrently with the other installations.
    let nextest = match NEXTEST.install() {
        Ok(path) => path,
        Err(error) => return run_without_nextest(args, error),
    };

    // Without filters, some needs are known before the tests are built.
    let known_tests = if args.is_filtered() { &[] } else { DEFAULT_SYSTEM_TESTS };
    let install = || {
        for test in known_tests {
            preparation.first_unmet(&Need::of([*test]));
        }
    };
    let build = || phase("Building the tests", || Runner::new(nextest, &targets, args.selection()));
    let mut runner = progress::join(install, build).1?;
    if !args.is_filtered() {
        check_named_tests(&runner)?;
    }

    let mut queues = args.queues(has_lab)?;
    queues.push(vec![suite::lifecycle(args.extended)]);
    match args.partition {
        // Most extended suites are a single long test, or need a long preparation.
        Some(partition) if args.extended => queues = partition.keep_suites(queues),
        partition => runner.partition = partition,
    }
    let mut queues = preparation.queues(&runner, queues)?;
    let last = queues.pop().unwrap_or_default();
    Ok(summary::print(&run_queues(&runner, &queues, &last, started), &preparation.left_out))
}

/// Runs the selected tests of the engine, which need no preparation, and returns the exit code.
fn run_on_slow_machine(args: &Args, targets: &[String], how: SlowMachine) -> Result<u8, Error> {
    let started = Instant::now();
    let nextest = NEXTEST.install()?;
    let mut runner = phase("Building the tests", || Runner::new(nextest, targets, args.selection()))?;
    runner.partition = args.partition;

    let suite = how.suite(&runner.build)?;
    Ok(summary::print(&run_queues(&runner, &[vec![suite]], &[], started), &summary::LeftOut::default()))
}

/// Runs the unit tests with Cargo, unless only nextest can make the selection. `error` says why it is missing.
fn run_without_nextest(args: &Args, error: Error) -> Result<u8, Error> {
    if args.filterset.is_some() || args.partition.is_some() || args.remaining || args.extended {
        return Err(error);
    }
    let mut left_out = summary::LeftOut::default();
    left_out.unlisted = Some(error.to_string());
    Ok(summary::print(&runner::run_with_cargo(&args.filters)?, &left_out))
}

/// Runs the upgrade tests from `commit` to the working tree and returns the exit code.
pub(crate) fn upgrade(commit: &str) -> Result<u8, Error> {
    run_part(vec![suite::upgrade(commit)])
}

/// Runs the kernel-sensitive tests on each of the kernel `series` and returns the exit code.
pub(crate) fn kernels(series: &[String]) -> Result<u8, Error> {
    run_part(series.iter().map(|kernel| vec![suite::kernel_sensitive(kernel)]).collect())
}

/// Runs one part of the extended suite, which has only system tests, and returns the exit code.
fn run_part(queues: Vec<Vec<Suite>>) -> Result<u8, Error> {
    let started = Instant::now();
    lab::require()?;
    let nextest = NEXTEST.install()?;
    let targets = ["--test=system".to_owned(), "--test=kernel".to_owned()];
    let runner = phase("Building the tests", || Runner::new(nextest, &targets, Tier::Full.filter()))?;

    let mut preparation = Preparation::default();
    let queues = preparation.queues(&runner, queues)?;
    Ok(summary::print(&run_queues(&runner, &queues, &[], started), &preparation.left_out))
}

/// Fails if a test that xtask selects by name was renamed, which would silently change where it runs.
fn check_named_tests(runner: &Runner) -> Result<(), Error> {
    let tests = runner.list_all("all()")?;
    let named = DEFAULT_SYSTEM_TESTS.iter().chain(tier::SLOW_TESTS).chain(suite::BPF_TESTS).chain(Need::prefixes());
    let named = named.chain(suite::MODULE_SAMPLE).chain(suite::KERNEL_SENSITIVE_TESTS);
    let named = named.chain(&[suite::BTF_TEST, suite::GUARD_TEST]);
    let stale = named.filter(|prefix| !tests.iter().any(|test| test.name.starts_with(*prefix)));
    let violations: Vec<_> = stale.map(|prefix| format!("{prefix} in xtask/src/test matches no test")).collect();
    if violations.is_empty() { Ok(()) } else { Err(Error::Rules { violations }) }
}

fn no_tests() -> Error {
    Error::Usage("no test matches the filters; slow tests need --extended".to_owned())
}

/// Runs the queues concurrently, and the suites of each queue in order. Then runs the `last` suites.
fn run_queues(runner: &Runner, queues: &[Vec<Suite>], last: &[Suite], started: Instant) -> Tally {
    let run_queue = |queue: &[Suite]| queue.iter().map(|suite| runner.run(suite)).collect::<Vec<_>>();
    let mut total = Tally::default();
    thread::scope(|scope| {
        let threads: Vec<_> = queues.iter().map(|queue| scope.spawn(|| run_queue(queue))).collect();
        for thread in threads {
            let tallies = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            for tally in tallies {
                total.add(tally);
            }
        }
    });
    for tally in run_queue(last) {
        total.add(tally);
    }
    progress::print_durations(started.elapsed());
    total
}
