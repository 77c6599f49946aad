//! Decides which tests run where. The top-level module of a system test states what the test needs.

use std::path::Path;

use crate::vm::KERNELS;

const FULL_KERNEL: &str = "(package(trunkline-system-tests) & test(/^vm::/))";
const POWER_LOSS: &str = "(package(trunkline-system-tests) & test(/^power_loss::/))";
const UPGRADE: &str = "(package(trunkline-system-tests) & test(/^upgrade::/))";
const RUNTIMES: &str = "(package(trunkline-system-tests) & test(/^(docker|docker_overlay|podman)::/))";
const DIFFERENTIAL: &str = "(package(trunkline-system-tests) & test(/^differential::(docker|podman|cni)_/))";
const MATRIX: &str = "(package(trunkline-system-tests) & test(/^matrix::(docker|podman)_/))";
const CHAOS: &str = "(package(trunkline-engine) & test(/^cluster_random::/))";

/// Two groups of tests that take minutes under emulation. The standard suite runs each group on one kernel, and the
/// extended suite runs it on the other.
const SLOW_IN_VM: [&str; 2] = ["test(/^vm::docker::/)", "test(/^vm::(crash|engine_faults|demo)::/)"];

/// How a suite is executed.
pub(super) enum Kind {
    /// By nextest on this machine, with the given profile.
    Host(&'static str),
    /// By nextest in a virtual machine with the given kernel series.
    Vm(String),
    /// In a virtual machine that is rebooted until the test finishes.
    PowerLoss,
    /// By cargo, because nextest does not run doctests.
    Doctests,
}

/// A set of tests and the environment in which they run.
pub(super) struct Suite {
    pub(super) name: String,
    pub(super) kind: Kind,
    /// A nextest filterset.
    pub(super) filter: String,
    pub(super) env: Vec<(String, String)>,
    /// Advice to print if the suite fails.
    pub(super) hint: Option<&'static str>,
}

impl Suite {
    fn new(name: &str, kind: Kind, filter: &str) -> Self {
        Self { name: name.to_owned(), kind, filter: filter.to_owned(), env: Vec::new(), hint: None }
    }

    fn in_vm(kernel: &str, filter: &str) -> Self {
        Self::new(&format!("Linux {kernel}"), Kind::Vm(kernel.to_owned()), &format!("{FULL_KERNEL} & {filter}"))
    }

    fn with_env(mut self, name: &str, value: impl ToString) -> Self {
        self.env.push((name.to_owned(), value.to_string()));
        self
    }

    /// Makes the suite take its container runtimes and CNI plugins from the root file system `rootfs`.
    fn with_latest_runtimes(self, rootfs: &Path) -> Self {
        let hint = "this suite uses Docker and Podman from Debian sid, which changes daily. If the same tests passed \
                    with the stable runtimes, suspect a change in sid; `--skip-latest-runtimes` leaves this suite out";
        Self { hint: Some(hint), ..self.with_env("TRUNKLINE_LAB_ENGINES", rootfs.display()) }
    }
}

/// Returns the standard suites as queues that run concurrently. Without `kernels`, the `vm::` tests run on the host.
pub(super) fn standard(kernels: &[String], latest_runtimes: Option<&Path>) -> Vec<Vec<Suite>> {
    let in_vm = if kernels.is_empty() { "none()" } else { FULL_KERNEL };
    let on_host = format!("not ({in_vm} | {POWER_LOSS} | {UPGRADE})");
    let mut host = vec![Suite::new("host", Kind::Host("default"), &on_host)];
    let runtime_tests = format!("{RUNTIMES} | {DIFFERENTIAL} | {MATRIX}");
    let latest = Suite::new("latest runtimes", Kind::Host("default"), &runtime_tests);
    host.extend(latest_runtimes.map(|rootfs| latest.with_latest_runtimes(rootfs)));
    host.push(Suite::new("doctests", Kind::Doctests, "all()"));

    let mut machines: Vec<Vec<Suite>> = Vec::new();
    for (index, kernel) in kernels.iter().enumerate() {
        let excluded = if kernels.len() == 1 { "none()" } else { SLOW_IN_VM[(index + 1) % 2] };
        machines.push(vec![Suite::in_vm(kernel, &format!("not {excluded}"))]);
    }
    let power_loss = Suite::new("power loss", Kind::PowerLoss, POWER_LOSS);
    // Each emulated machine saturates a core, so the power-loss test does not get a queue of its own.
    match machines.first_mut() {
        Some(queue) => queue.insert(0, power_loss),
        None => machines.push(vec![power_loss]),
    }
    machines.push(host);
    machines
}

/// Returns the extended suites as queues that run concurrently.
pub(super) fn extended(old_binary: &Path, latest_runtimes: Option<&Path>) -> Vec<Vec<Suite>> {
    let chaos = |seeds: &str| {
        vec![Suite::new(&format!("seeds {seeds}"), Kind::Host("extended"), CHAOS).with_env("TRUNKLINE_SEEDS", seeds)]
    };
    let mut queues: Vec<_> = ["1-250", "251-500", "501-750", "751-1000"].map(chaos).into();
    let machines = [Suite::in_vm(KERNELS[0], SLOW_IN_VM[1]), Suite::in_vm(KERNELS[1], SLOW_IN_VM[0])];
    queues.push([upgrade(old_binary)].into_iter().chain(machines).collect());
    let differential =
        |name| Suite::new(name, Kind::Host("extended"), DIFFERENTIAL).with_env("TRUNKLINE_COMBINATIONS", "all");
    let latest = latest_runtimes.map(|rootfs| differential("differential, latest").with_latest_runtimes(rootfs));
    queues.push([differential("differential")].into_iter().chain(latest).collect());
    queues
}

/// Returns the suite that upgrades a cluster from `old_binary`.
pub(super) fn upgrade(old_binary: &Path) -> Suite {
    Suite::new("upgrade", Kind::Host("default"), UPGRADE).with_env("TRUNKLINE_OLDER_BIN", old_binary.display())
}
