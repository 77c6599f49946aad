//! `cargo xtask test`: builds the selected tests once, then runs the host and virtual machine suites concurrently.
//!
//! cargo-nextest schedules and times out the tests within each suite; see `.config/nextest.toml`.

mod build;
mod needs;
mod output;
mod partition;
mod power_loss;
mod runner;
mod suite;
mod targets;
mod tier;
mod upgrade;

use std::collections::BTreeSet;
use std::thread;
use std::time::Instant;

pub(crate) use needs::Need;
use output::Tally;
use partition::Partition;
use runner::Runner;
use suite::{Kind, Suite, VmTests};
use tier::{DEFAULT_SYSTEM_TESTS, Tier};

use crate::error::Error;
use crate::probe;
use crate::progress::{self, phase};
use crate::setup::cargo_tools::NEXTEST;
use crate::setup::{self, packages};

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
        let parts = names.into_iter().chain(self.filterset.clone());
        parts.fold(self.tier().filter(), |left, right| format!("({left}) & ({right})"))
    }

    /// Returns the suites as queues that run concurrently.
    fn queues(&self) -> Result<Vec<Vec<Suite>>, Error> {
        if self.extended {
            return Ok(suite::extended(!self.skip_latest_runtimes));
        }
        let vm_tests = match self.vm_kernel.as_slice() {
            [] if probe::full_kernel()? => VmTests::OnHost,
            [] => VmTests::Quick,
            kernels => VmTests::All(kernels),
        };
        let has_doctests = !self.is_filtered() && !self.remaining && self.partition.is_none_or(Partition::is_first);
        Ok(suite::standard(&vm_tests, has_doctests))
    }
}

/// Runs the selected tests and returns the exit code.
pub(crate) fn run(args: &Args) -> Result<u8, Error> {
    let started = Instant::now();
    let targets = targets::matching(&args.filters)?;
    if targets.is_empty() && !args.filters.is_empty() {
        return Err(no_tests());
    }
    // Without filters, these needs are known before the tests are built.
    let early = Need::of(DEFAULT_SYSTEM_TESTS.iter().copied().filter(|_| !args.is_filtered()));
    let mut runner = build(&targets, args.selection(), &early)?;
    if !args.is_filtered() {
        check_named_tests(&runner)?;
    }
    let mut queues = args.queues()?;
    queues.push(vec![suite::lifecycle(args.extended)]);
    match args.partition {
        // Most extended suites are a single long test, or need a long preparation.
        Some(partition) if args.extended => queues = partition.keep_suites(queues),
        partition => runner.partition = partition,
    }
    let mut queues = prepare(&runner, queues)?;
    let last = queues.pop().unwrap_or_default();
    Ok(run_queues(&runner, &queues, &last, started))
}

/// Runs the rolling upgrade test from `commit` to the working tree and returns the exit code.
pub(crate) fn upgrade(commit: &str) -> Result<u8, Error> {
    let started = Instant::now();
    let runner = build(&["--test=system".to_owned()], Tier::Full.filter(), &BTreeSet::new())?;
    Ok(run_queues(&runner, &prepare(&runner, vec![vec![suite::upgrade(commit)]])?, &[], started))
}

/// Builds the tests of `targets` while `needs` are being installed.
fn build(targets: &[String], selection: String, needs: &BTreeSet<Need>) -> Result<Runner, Error> {
    setup::require_root_on_debian("installs packages and creates network namespaces and virtual machines")?;
    setup::require_namespaces()?;
    packages::install(&[packages::BUILD, &[("ip", "iproute2")]])?;
    // This may call apt, so it must not run concurrently with the other installations.
    let nextest = NEXTEST.install()?;
    let install = || needs.iter().try_for_each(|need| need.install());
    let (installed, runner) =
        progress::join(install, || phase("Building the tests", || Runner::new(nextest, targets, selection)));
    installed.and(runner)
}

/// Fails if a test that xtask selects by name was renamed, which would silently change where it runs.
fn check_named_tests(runner: &Runner) -> Result<(), Error> {
    let tests = runner.list_all(suite::SYSTEM_TESTS)?;
    let named = DEFAULT_SYSTEM_TESTS.iter().chain(suite::BPF_TESTS);
    let stale = named.filter(|prefix| !tests.iter().any(|test| test.name.starts_with(*prefix)));
    let violations: Vec<_> = stale.map(|prefix| format!("{prefix} in xtask/src/test matches no test")).collect();
    if violations.is_empty() { Ok(()) } else { Err(Error::Rules { violations }) }
}

/// Drops the suites that have no selected test, and installs and builds what the others need.
fn prepare(runner: &Runner, queues: Vec<Vec<Suite>>) -> Result<Vec<Vec<Suite>>, Error> {
    let mut prepared = Vec::new();
    let mut needs = BTreeSet::new();
    for queue in queues {
        let mut suites = Vec::new();
        for suite in queue {
            let tests = if matches!(suite.kind, Kind::Doctests) { None } else { Some(runner.list(&suite)?) };
            needs.extend(tests.iter().flatten().flat_map(runner::Test::needs));
            if tests.is_none_or(|tests| !tests.is_empty()) {
                suites.push(suite.prepare()?);
            }
        }
        prepared.push(suites);
    }
    if prepared.iter().all(Vec::is_empty) {
        return Err(no_tests());
    }
    for need in &needs {
        need.install()?;
    }
    phase("Building the products under test", || runner.build.provide(&needs))?;
    Ok(prepared)
}

fn no_tests() -> Error {
    Error::Usage("no test matches the filters; slow tests need --extended".to_owned())
}

/// Runs the queues concurrently, and the suites of each queue in order. Then runs the `last` suites.
fn run_queues(runner: &Runner, queues: &[Vec<Suite>], last: &[Suite], started: Instant) -> u8 {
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
    println!();
    for line in &total.problems {
        println!("{line}");
    }
    println!("{} passed, {} failed", total.passed, total.failed);
    u8::from(total.failed > 0)
}
