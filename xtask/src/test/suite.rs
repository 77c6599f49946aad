//! Decides which tests run where. The top-level module of a system test states what the test needs.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use super::Need;
use super::upgrade::{BASELINE, build_old_version};
use crate::error::Error;
use crate::vm::{self, Accel, KERNELS, NEW_KERNELS, OLDEST_KERNEL};
use crate::{release, rootfs};

pub(super) const SYSTEM_TESTS: &str = "package(trunkline-system-tests)";
const FULL_KERNEL: &str = "(package(trunkline-system-tests) & test(/^vm::/))";
const DEBIAN_KERNEL: &str = "(package(trunkline-system-tests) & test(/^debian_kernel::/))";
const POWER_LOSS: &str = "(package(trunkline-system-tests) & test(/^power_loss::/))";
const KERNEL_REBOOT: &str = "(package(trunkline-system-tests) & test(/^kernel_reboot::/))";
const ARTIFACTS: &str = "(package(trunkline-system-tests) & test(/^artifacts::/))";
const UPGRADE: &str = "(package(trunkline-system-tests) & test(/^upgrade::/))";
const RUNTIMES: &str = "(package(trunkline-system-tests) \
    & test(/^(docker|docker_overlay|(dns::)?podman)::|^policy_sandbox::.*::docker_/) \
    & not test(/::resolvers::/))";
const PLATFORMS: &str = "(package(trunkline-system-tests) & test(/^platforms::/))";
const DIFFERENTIAL: &str = "(package(trunkline-system-tests) & test(/^differential::(docker|podman|cni)_/))";
const MATRIX: &str =
    "(package(trunkline-system-tests) & test(/^matrix::(router_addresses::)?(docker|podman|rootless)_/))";
const RANDOM_CLUSTER: &str = "(package(trunkline-engine) & test(/^cluster_random::/))";
const LEDGER_SIMULATION: &str = "(package(trunkline-ledger) & test(/^addresses_are_unique_/))";
const RANDOM_POLICIES: &str = "(package(trunkline-system-tests) & test(/^policy_random::/))";
const LONG: &str = "(test(/^(bystander::extended::|explain::demo::every_|multicast::slow_|runtimes_crash::)/) \
    | test(/^(dns::table::extended::|docs::(real_programs::|popular::|expose::recipes_))/))";
const LIFECYCLE: &str = "(package(trunkline-system-tests) & test(/^lifecycle::/))";
const CHAOS: &str = "(package(trunkline-system-tests) & test(/^chaos::cluster_/))";
const CONSUL_CHAOS: &str = "(package(trunkline-system-tests) & test(/^chaos::consul_/))";
const SLOW_STORE_SCENARIOS: &str = "(package(trunkline-system-tests) & test(/^store_scenarios::.*::slow_/))";

const ARTIFACTS_ENV: &str = "TRUNKLINE_ARTIFACTS";

/// Tests that take a minute or more under emulation. Similar tests run on the host, or with other drivers.
const SLOW_IN_VM: &str = "test(/^vm::(crash|demo|docker|encryption|engine_faults|examples|multicast|route_export)::/) \
    | test(/^vm::(many_vlans|routed)::/) \
    | test(/^vm::(overlay::(egress_coexists_|forwarding_|nat_|overlay_link_|.*_ipv6)|ipvlan::(bandwidth_|names_))/)";

/// The tests that form a managed cluster in a virtual machine. An emulated CPU cannot run its daemons and etcd members
/// within the store's timeouts, unless the guest's clock slows down with it.
const CLUSTER_IN_VM: &str = "test(/^vm::demo::tour_/)";

/// The one slow test that the default tier runs in a virtual machine anyway, because it covers ipvlan and automatic
/// VLANs under Docker. On a busy machine, Docker's timeouts also need a clock that slows down.
pub(super) const DOCKER_TRUNK_TEST: &str = "vm::docker::readme_networks_share_a_trunk";

/// The tests that run on the oldest kernel, which lacks some features that the others need.
const BASIC_IN_VM: &str =
    "test(/^vm::(macvlan::|trunk::|ipvlan::l[23]_|encryption::|policy::checksum_|overlay::new_)/)";

/// The tests that load the BPF program and send packets through it. Each kernel's verifier has its own limits, and the
/// program reads private fields of `sk_buff`, so these run on every kernel series.
pub(super) const BPF_TESTS: &[&str] = &["debian_kernel::attacks::source_cannot_", "vm::policy::connections_last_"];

/// The proofs that the extended suite repeats on other Debian kernels than the default one.
pub(super) const BTF_TEST: &str = "debian_kernel::attacks::filter_works_with_and_without_btf";
pub(super) const GUARD_TEST: &str = "debian_kernel::attacks::guard_stops_";

/// The tests that a change in the kernel is most likely to break, as prefixes of their names.
///
/// Most are from the default tier, where they run on the reader's kernel. The proofs that attacks work are not here,
/// because a new kernel is welcome to stop those.
pub(super) const KERNEL_SENSITIVE_TESTS: &[&str] = &[
    "baseline::",
    "datapath::bridge_forwards_",
    "debian_kernel::fake",
    "debian_kernel::rtnl::",
    "debian_kernel::verifier::",
    "egress::published_ports_",
    "encryption::datapath::cleartext_",
    "enforcement::bypasses::",
    "enforcement::offload::",
    "nftables::",
    "port_filter::",
    "rootless::",
    "rtnl::",
    "vm::ipvlan::l2_endpoint_",
    "vm::ipvlan::l3_",
    "vm::macvlan::subinterface",
    "vm::trunk::manual_vlan_parent_",
    "vm::trunk::vlan_parent_is_created_",
];

/// Modules that are often loaded on other people's machines, and that change every network namespace.
const COMMON_MODULES: &[&str] = &["sit", "ipip", "ip_gre", "ip6_tunnel", "bonding", "br_netfilter", "wireguard"];

/// Quick tests that see how the kernel is set up. They are repeated with [`COMMON_MODULES`].
pub(super) const MODULE_SAMPLE: &[&str] = &[
    "baseline::host_has_",
    "baseline::mounting_cgroups_",
    "daemon::connect_accepts_",
    "debian_kernel::rtnl::sandbox_link_indexes_",
    "rtnl::duplicate_link_name_",
    "rtnl::link_is_created_",
    "run::command_runs_",
];

/// How a suite is executed.
pub(super) enum Kind {
    /// By nextest on this machine, with the given profile.
    Host(&'static str),
    /// By nextest in a virtual machine with the given kernel series.
    Vm(String, Accel),
    /// In a virtual machine that is rebooted until the test finishes.
    PowerLoss,
    /// By cargo, because nextest does not run doctests.
    Doctests,
}

/// Other software that a suite uses instead of the usual one.
enum Variant {
    /// The container runtimes and CNI plugins of Debian sid.
    LatestRuntimes,
    /// Trunkline as of this commit, to upgrade from.
    OlderVersion(String),
    /// The artifacts of a release, from `TRUNKLINE_ARTIFACTS` or else newly built.
    Release,
}

/// A set of tests and the environment in which they run.
pub(super) struct Suite {
    pub(super) name: String,
    pub(super) kind: Kind,
    /// A nextest filterset.
    pub(super) filter: String,
    pub(super) env: Vec<(String, String)>,
    /// The modules that a virtual machine loads first.
    pub(super) modules: &'static [&'static str],
    /// Whether the filter alone selects the tests, whichever tier they belong to.
    pub(super) ignores_tier: bool,
    /// Advice to print if the suite fails.
    pub(super) hint: Option<&'static str>,
    /// What its selected tests need, once it is prepared.
    pub(super) needs: BTreeSet<Need>,
    variant: Option<Variant>,
}

impl Suite {
    pub(super) fn new(name: &str, kind: Kind, filter: &str) -> Self {
        Self {
            name: name.to_owned(),
            kind,
            filter: filter.to_owned(),
            env: Vec::new(),
            modules: &[],
            ignores_tier: false,
            hint: None,
            needs: BTreeSet::new(),
            variant: None,
        }
    }

    fn in_vm(kernel: &str, filter: &str) -> Self {
        let filter = format!("{FULL_KERNEL} & ({filter}) & not {CLUSTER_IN_VM}");
        Self::new(&format!("Linux {kernel}"), Kind::Vm(kernel.to_owned(), Accel::Auto), &filter)
    }

    /// Returns a suite for a virtual machine whose clock keeps pace with its CPU, however slow the emulation is.
    fn in_steady_vm(subject: &str, kernel: &str, filter: &str) -> Self {
        let kind = Kind::Vm(kernel.to_owned(), vm::steady_accelerator());
        Self::new(&format!("{subject} on Linux {kernel}"), kind, filter)
    }

    fn cluster_in_vm(kernel: &str) -> Self {
        Self::in_steady_vm("cluster", kernel, CLUSTER_IN_VM)
    }

    pub(super) fn with_env(mut self, name: &str, value: impl ToString) -> Self {
        self.env.push((name.to_owned(), value.to_string()));
        self
    }

    fn with_latest_runtimes(self) -> Self {
        let hint = "this suite uses Docker and Podman from Debian sid, which changes daily. If the same tests pass \
                    with the stable runtimes, suspect a change in sid; `--skip-latest-runtimes` leaves this suite out";
        Self { hint: Some(hint), variant: Some(Variant::LatestRuntimes), ..self }
    }

    /// Installs the virtual machine or the runtimes that the suite as a whole needs.
    pub(super) fn install(&mut self) -> Result<(), Error> {
        if matches!(self.variant, Some(Variant::LatestRuntimes)) {
            rootfs::newest()?;
        }
        match &mut self.kind {
            Kind::Vm(kernel, _) => {
                *kernel = vm::resolve_series(kernel)?;
                vm::install(kernel)
            }
            Kind::PowerLoss => vm::install(KERNELS[0]),
            Kind::Host(_) | Kind::Doctests => Ok(()),
        }
    }

    /// Builds the suite's other software if it has any, and passes its path to the tests.
    pub(super) fn with_variant(self) -> Result<Self, Error> {
        let (name, path) = match &self.variant {
            Some(Variant::LatestRuntimes) => ("TRUNKLINE_LAB_RUNTIMES", rootfs::newest()?),
            Some(Variant::OlderVersion(commit)) => ("TRUNKLINE_OLDER_BIN", build_old_version(commit)?),
            Some(Variant::Release) => match std::env::var_os(ARTIFACTS_ENV) {
                Some(given) => (ARTIFACTS_ENV, std::fs::canonicalize(&given).map_err(Error::file("open", &given))?),
                None => (ARTIFACTS_ENV, release::build(&release::Args::default())?),
            },
            None => return Ok(self),
        };
        Ok(self.with_env(name, path.display()))
    }
}

/// Where the standard suite runs the `vm::` tests.
pub(super) enum VmTests<'a> {
    /// On the host, whose kernel has all the required modules.
    OnHost,
    /// On the default kernel, without the slow tests. The extended suite runs the rest.
    Quick,
    /// On each of these kernel series.
    All(&'a [String]),
}

/// Returns the standard suites as queues that run concurrently.
pub(super) fn standard(vm_tests: &VmTests<'_>, has_doctests: bool) -> Vec<Vec<Suite>> {
    let mut queues: Vec<Vec<Suite>> = match vm_tests {
        VmTests::OnHost => vec![bpf_on_other_kernels()],
        VmTests::Quick => {
            let mut queue = vec![
                Suite::in_vm(KERNELS[0], &format!("not ({SLOW_IN_VM})")),
                Suite::in_steady_vm("Docker", KERNELS[0], &format!("test(={DOCKER_TRUNK_TEST})")),
            ];
            queue.extend(bpf_on_other_kernels());
            vec![queue]
        }
        VmTests::All(kernels) => {
            kernels.iter().map(|kernel| vec![Suite::in_vm(kernel, "all()"), Suite::cluster_in_vm(kernel)]).collect()
        }
    };
    queues[0].push(Suite::in_steady_vm("kernel details", KERNELS[0], DEBIAN_KERNEL));

    let in_vm = if matches!(vm_tests, VmTests::OnHost) { "none()" } else { FULL_KERNEL };
    let extended = [POWER_LOSS, KERNEL_REBOOT, UPGRADE, PLATFORMS, LONG, ARTIFACTS, CONSUL_CHAOS, SLOW_STORE_SCENARIOS]
        .join(" | ");
    let on_host = format!("not ({in_vm} | {DEBIAN_KERNEL} | {LIFECYCLE} | {extended})");
    let mut host = vec![Suite::new("host", Kind::Host("default"), &on_host)];
    host.extend(has_doctests.then(|| Suite::new("doctests", Kind::Doctests, "all()")));
    queues.push(host);
    queues
}

/// Returns a short suite that shows whether the tests depend on which modules are loaded.
pub(super) fn with_common_modules() -> Suite {
    let filter = format!("{SYSTEM_TESTS} & test(/^({})/)", MODULE_SAMPLE.join("|"));
    let suite = Suite::new("loaded modules", Kind::Vm(KERNELS[1].to_owned(), Accel::Auto), &filter);
    Suite { modules: COMMON_MODULES, ignores_tier: true, ..suite }
}

/// Returns the suite that runs [`KERNEL_SENSITIVE_TESTS`] on a kernel series.
pub(super) fn kernel_sensitive(kernel: &str) -> Suite {
    let filter = format!("{SYSTEM_TESTS} & test(/^({})/)", KERNEL_SENSITIVE_TESTS.join("|"));
    Suite::in_steady_vm("sensitive tests", kernel, &filter)
}

/// Returns a short suite for the oldest kernel series, and one for that of Debian 13.
fn bpf_on_other_kernels() -> Vec<Suite> {
    vec![attacks(OLDEST_KERNEL, BPF_TESTS), attacks(KERNELS[1], BPF_TESTS)]
}

/// Returns a suite for a kernel series on which the attacks of these `tests` are known to work.
fn attacks(kernel: &str, tests: &[&str]) -> Suite {
    Suite::in_steady_vm("attacks", kernel, &format!("{SYSTEM_TESTS} & test(/^({})/)", tests.join("|")))
}

/// Returns the extended suites as queues that run concurrently.
pub(super) fn extended(has_latest_runtimes: bool) -> Vec<Vec<Suite>> {
    let random = |seeds: &str| {
        let suite = Suite::new(&format!("seeds {seeds}"), Kind::Host("extended"), RANDOM_CLUSTER);
        vec![suite.with_env("TRUNKLINE_SEEDS", seeds)]
    };
    let mut queues: Vec<_> = ["1-250", "251-500", "501-750", "751-1000"].map(random).into();
    // The name shows the seed, which the standard suite never changes.
    let seed = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let ledger = Suite::new(&format!("ledger seed {seed}"), Kind::Host("extended"), LEDGER_SIMULATION);
    queues.push(vec![ledger.with_env("PROPTEST_RNG_SEED", seed).with_env("PROPTEST_CASES", 100_000)]);
    let chaos = |(seed, filter): (u8, &str)| {
        let suite = Suite::new(&format!("chaos seed {seed}"), Kind::Host("extended"), filter);
        suite.with_env("TRUNKLINE_CHAOS_SEED", seed).with_env("TRUNKLINE_CHAOS_SECONDS", 240)
    };
    queues.push([(2, CHAOS), (3, CHAOS), (4, CHAOS), (5, CONSUL_CHAOS)].map(chaos).into());
    queues.push(vec![Suite::new("store scenarios", Kind::Host("extended"), SLOW_STORE_SCENARIOS)]);
    let policies = Suite::new("random policies", Kind::Host("extended"), RANDOM_POLICIES);
    queues.push(vec![policies.with_env("TRUNKLINE_POLICY_SEED", 2).with_env("TRUNKLINE_POLICY_ROUNDS", 200)]);
    queues.push(vec![Suite::new("long tests", Kind::Host("extended"), LONG)]);
    let reboot = Suite::new("kernel reboot", Kind::Host("extended"), KERNEL_REBOOT);
    // Each emulated machine saturates a core, so they share one queue.
    let mut emulated = upgrade(BASELINE);
    emulated.extend([
        Suite::new("power loss", Kind::PowerLoss, POWER_LOSS),
        Suite::in_vm(KERNELS[0], SLOW_IN_VM),
        Suite::in_vm(KERNELS[1], "all()"),
        Suite::cluster_in_vm(KERNELS[1]),
        attacks(KERNELS[1], &[BTF_TEST, GUARD_TEST]),
        Suite::in_vm(OLDEST_KERNEL, BASIC_IN_VM),
        attacks(OLDEST_KERNEL, &[BTF_TEST]),
        Suite { variant: Some(Variant::Release), ..Suite::new("artifacts", Kind::Host("extended"), ARTIFACTS) },
        reboot.with_env("TRUNKLINE_QEMU_CPU", vm::steady_cpu()),
    ]);
    queues.push(emulated);
    queues.push(NEW_KERNELS.map(kernel_sensitive).into());
    let differential =
        |name| Suite::new(name, Kind::Host("extended"), DIFFERENTIAL).with_env("TRUNKLINE_COMBINATIONS", "all");
    let mut runtimes = vec![differential("differential")];
    if has_latest_runtimes {
        let latest = Suite::new("latest runtimes", Kind::Host("default"), &format!("{RUNTIMES} | {MATRIX}"));
        runtimes.extend([latest, differential("differential, latest")].map(Suite::with_latest_runtimes));
    }
    // Nomad and Kubernetes give up on slow nodes, so they run last, when the random tests have finished.
    runtimes.push(Suite::new("platforms", Kind::Host("default"), PLATFORMS));
    queues.push(runtimes);
    queues
}

/// Returns the lifecycle tests, which must run alone. The kernel gives each of their many systemd services as much CPU
/// time as all other tests together (sched(7), "autogroup"), so a virtual machine would not even boot next to them.
pub(super) fn lifecycle(is_extended: bool) -> Suite {
    if !is_extended {
        return Suite::new("lifecycle", Kind::Host("default"), LIFECYCLE);
    }
    let suite = Suite::new("lifecycle", Kind::Host("extended"), &format!("{LIFECYCLE} & test(::random_)"));
    let sites = suite.with_env("TRUNKLINE_LIFECYCLE_SEEDS", "1-20").with_env("TRUNKLINE_LIFECYCLE_STEPS", 8);
    sites.with_env("TRUNKLINE_HOME_SEEDS", "1-20")
}

/// Returns the suites that upgrade from `commit`.
pub(super) fn upgrade(commit: &str) -> Vec<Suite> {
    let in_vm = "test(::vm_)";
    let suites = [
        Suite::new("upgrade", Kind::Host("extended"), &format!("{UPGRADE} & not {in_vm}")),
        Suite::in_steady_vm("upgrade", KERNELS[1], &format!("{UPGRADE} & {in_vm}")),
    ];
    suites.map(|suite| Suite { variant: Some(Variant::OlderVersion(commit.to_owned())), ..suite }).into()
}
