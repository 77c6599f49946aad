//! Runs one suite with cargo-nextest, on this machine or in a virtual machine.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde::Deserialize;

use super::build::Build;
use super::needs::Need;
use super::output::{SuiteLog, Tally};
use super::partition::Partition;
use super::power_loss;
use super::suite::{Kind, Suite};
use crate::error::Error;
use crate::vm::{Job, boot_and_run};
use crate::{cargo, lab, process, progress, sudo, supervisor};

/// The time limit for a whole virtual machine, in case its kernel hangs and nextest cannot time out a test.
const VM_TIMEOUT_SECONDS: u64 = 5400;

/// Runs suites against one build.
pub(super) struct Runner {
    pub(super) build: Build,
    nextest: PathBuf,
    /// The filterset of the tier and the user's filters, which narrows every suite.
    selection: String,
    /// The part of each suite's tests to run, or `None` for all.
    pub(super) partition: Option<Partition>,
}

/// A selected test.
pub(super) struct Test {
    binary: PathBuf,
    /// The name of the test binary, if it belongs to the `system-tests` crate.
    system_binary: Option<String>,
    pub(super) name: String,
}

impl Test {
    /// Returns what this test needs besides its own binary.
    pub(super) fn needs(&self) -> BTreeSet<Need> {
        let mut needs = Need::of(self.system_binary.as_ref().map(|_| self.name.as_str()));
        needs.extend(self.system_binary.as_deref().filter(|name| *name == "system").map(|_| Need::Binaries));
        needs
    }
}

/// The output of `cargo nextest list --message-format=json`.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Listing {
    rust_suites: BTreeMap<String, Binary>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Binary {
    package_name: String,
    binary_name: String,
    binary_path: PathBuf,
    testcases: BTreeMap<String, TestCase>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct TestCase {
    ignored: bool,
    filter_match: serde_json::Value,
}

impl Runner {
    /// Builds the tests of the cargo `targets`, or of all targets if it is empty.
    ///
    /// Saves the build's metadata so that nextest never calls cargo, which would be slow in a virtual machine.
    pub(super) fn new(nextest: PathBuf, targets: &[String], selection: String) -> Result<Self, Error> {
        if targets.is_empty() {
            // One invocation links the binaries while it compiles the tests.
            process::run(cargo::command().args(["build", "--bins", "--tests"]).args(cargo::WORKSPACE))?;
        }
        let build = Build::new()?;
        let mut list = process::command(&nextest);
        list.args(["nextest", "list", "--list-type=binaries-only", "--message-format=json"]);
        list.args(cargo::WORKSPACE).args(targets);
        let mut metadata = cargo::command();
        metadata.args(["metadata", "--locked", "--format-version=1", "--no-deps"]);
        for (name, mut command) in [("binaries.json", list), ("cargo.json", metadata)] {
            let json = process::output(command.current_dir(cargo::root()))?;
            fs::write(build.path(name), json).map_err(Error::file("write", build.path(name)))?;
        }
        Ok(Self { build, nextest, selection, partition: None })
    }

    /// Runs a suite. A suite that cannot be run counts as one failed test.
    pub(super) fn run(&self, suite: &Suite) -> Tally {
        let mut tally = self.try_run(suite).unwrap_or_else(|error| Tally::failure(&suite.name, error));
        if tally.failed > 0 {
            tally.problems.extend(suite.hint.map(|hint| format!("hint: {hint}")));
        }
        tally
    }

    fn try_run(&self, suite: &Suite) -> Result<Tally, Error> {
        // The same commit must get the same result. Plain `cargo test` draws new cases.
        let seed = vec![("PROPTEST_RNG_SEED".to_owned(), "1".to_owned())];
        let env = [seed, self.build.env(), suite.env.clone()].concat();
        let log = SuiteLog::new(&suite.name);
        let succeeded = progress::phase(&format!("Testing: {}", suite.name), || match &suite.kind {
            Kind::Host(profile) => run_logged(&mut self.host_command(profile, suite, env)?, &log),
            Kind::Vm(kernel, accel) => {
                let command = after_loading(suite.modules, lab::wrap(self.run_command("vm", suite))?);
                let job = Job::new(kernel, cargo::root(), command);
                boot_and_run(&Job { env, accel: *accel, timeout: Some(VM_TIMEOUT_SECONDS), ..job }, log.vm_output())
                    .map(|code| code == 0)
            }
            Kind::PowerLoss => {
                let run = |test: &Test| power_loss::run(&test.binary, &test.name, &env, &log);
                self.list(suite)?.iter().try_fold(true, |all, test| Ok(run(test)? && all))
            }
            Kind::Doctests => {
                run_logged(cargo::command().args(["test", "--doc", "--quiet"]).args(cargo::WORKSPACE), &log)
            }
        })?;
        Ok(log.finish(succeeded))
    }

    /// Returns the selected tests of a suite, and rejects `#[ignore]`.
    pub(super) fn list(&self, suite: &Suite) -> Result<Vec<Test>, Error> {
        self.list_with(&self.suite_arguments("list", "default", suite))
    }

    /// Returns the tests that match a filterset, whether or not they are selected.
    pub(super) fn list_all(&self, filter: &str) -> Result<Vec<Test>, Error> {
        self.list_with(&self.arguments("list", "default", filter))
    }

    fn list_with(&self, arguments: &[String]) -> Result<Vec<Test>, Error> {
        let mut command = process::command(&self.nextest);
        command.args(arguments).arg("--message-format=json");
        let listing: Listing = serde_json::from_str(&process::output(&mut command)?)
            .map_err(|error| Error::UnexpectedOutput { program: "cargo nextest list", reason: error.to_string() })?;
        let mut tests = Vec::new();
        for binary in listing.rust_suites.into_values() {
            let system_binary = (binary.package_name == "trunkline-system-tests").then_some(binary.binary_name);
            for (name, case) in binary.testcases {
                if case.ignored {
                    return Err(Error::Rules { violations: vec![format!("test {name} is ignored; fix or delete it")] });
                }
                if case.filter_match["status"] == "matches" {
                    tests.push(Test { binary: binary.binary_path.clone(), system_binary: system_binary.clone(), name });
                }
            }
        }
        Ok(tests)
    }

    /// Returns the command that runs a suite on this machine, as root only if it has system tests.
    fn host_command(&self, profile: &str, suite: &Suite, env: Vec<(String, String)>) -> Result<Command, Error> {
        // nextest would create this directory as root.
        let store = cargo::metadata()?.target_directory.join("nextest").join(profile);
        fs::create_dir_all(&store).map_err(Error::file("create", &store))?;

        if suite.needs.contains(&Need::Runtimes) {
            lab::load_bridge_filter()?;
        }

        let has_system_tests = suite.needs.contains(&Need::Lab);
        let mut words = self.run_command(profile, suite);
        if has_system_tests {
            // The image for Kubernetes is built from this machine's Debian mirror.
            if !suite.needs.contains(&Need::Orchestrators) {
                words = lab::offline(words);
            }
            words = lab::wrap(words)?;
        }

        let mut command = supervisor::command(&words);
        command.envs(env);
        Ok(if has_system_tests { sudo::elevate(&command) } else { command })
    }

    fn run_command(&self, profile: &str, suite: &Suite) -> Vec<String> {
        [vec![self.nextest.display().to_string()], self.suite_arguments("run", profile, suite)].concat()
    }

    fn suite_arguments(&self, subcommand: &str, profile: &str, suite: &Suite) -> Vec<String> {
        let selection = if suite.ignores_tier { "all()" } else { &self.selection };
        let mut arguments = self.arguments(subcommand, profile, &format!("({}) & ({selection})", suite.filter));
        arguments.extend(self.partition.map(Partition::nextest_argument));
        arguments
    }

    fn arguments(&self, subcommand: &str, profile: &str, filter: &str) -> Vec<String> {
        vec![
            "nextest".to_owned(),
            subcommand.to_owned(),
            "--color=never".to_owned(),
            format!("--profile={profile}"),
            format!("--binaries-metadata={}", self.build.path("binaries.json").display()),
            format!("--cargo-metadata={}", self.build.path("cargo.json").display()),
            format!("--filterset={filter}"),
        ]
    }
}

/// Returns a command that loads the kernel `modules`, and then runs `command`.
fn after_loading(modules: &[&str], command: Vec<String>) -> Vec<String> {
    if modules.is_empty() {
        return command;
    }
    let script = format!(r#"modprobe -a {} && exec "$@""#, modules.join(" "));
    ["sh", "-c", &script, "sh"].map(str::to_owned).into_iter().chain(command).collect()
}

/// Runs the unit tests whose names contain any of `filters` with Cargo alone.
pub(super) fn run_with_cargo(filters: &[String]) -> Result<Tally, Error> {
    let mut command = cargo::command();
    command.args(["test", "--locked", "--workspace", "--no-fail-fast", "--"]).args(filters);
    command.env("PROPTEST_RNG_SEED", "1");
    let log = SuiteLog::new("cargo");
    let succeeded = run_logged(&mut command, &log)?;
    Ok(log.finish(succeeded))
}

/// Runs a command with its stdout and stderr sent to `log`. Returns whether it succeeded.
fn run_logged(command: &mut Command, log: &SuiteLog) -> Result<bool, Error> {
    Ok(process::forward(command, &mut log.writer(), &mut log.writer())?.success())
}
