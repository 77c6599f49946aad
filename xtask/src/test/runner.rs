//! Runs one suite with cargo-nextest, on this machine or in a virtual machine.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::{fs, io};

use serde::Deserialize;

use super::build::{Build, SELECTION};
use super::output::{SuiteLog, Tally};
use super::power_loss;
use super::suite::{Kind, Suite};
use crate::error::Error;
use crate::setup::cargo_tools::NEXTEST;
use crate::vm::{Job, boot_and_run};
use crate::{cargo, process, progress};

/// The time limit for a whole virtual machine, in case its kernel hangs and nextest cannot time out a test.
const VM_TIMEOUT_SECONDS: u64 = 5400;

/// Runs suites against one build.
pub(super) struct Runner {
    build: Build,
    nextest: PathBuf,
    /// The user's filterset, which narrows every suite.
    selection: Option<String>,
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
    /// Saves the build's metadata so that nextest never calls cargo, which would be slow in a virtual machine.
    pub(super) fn new(build: Build, selection: Option<String>) -> Result<Self, Error> {
        let nextest = NEXTEST.install()?;
        let mut list = process::command(&nextest);
        list.args(["nextest", "list", "--list-type=binaries-only", "--message-format=json"]).args(SELECTION);
        let mut metadata = cargo::command();
        metadata.args(["metadata", "--locked", "--format-version=1", "--no-deps"]);
        for (name, mut command) in [("binaries.json", list), ("cargo.json", metadata)] {
            let json = process::output(command.current_dir(cargo::root()))?;
            fs::write(build.path(name), json).map_err(Error::file("write", build.path(name)))?;
        }
        Ok(Self { build, nextest, selection })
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
        let tests = self.list(suite)?;
        if self.selection.is_some() && (tests.is_empty() || matches!(suite.kind, Kind::Doctests)) {
            return Ok(Tally::default());
        }
        let env = [self.build.env(), suite.env.clone()].concat();
        let log = SuiteLog::new(&suite.name);
        let succeeded = progress::phase(&format!("Testing: {}", suite.name), || match &suite.kind {
            Kind::Host(profile) => {
                run_logged(process::command(&self.nextest).args(self.arguments("run", profile, suite)).envs(env), &log)
            }
            Kind::Vm(kernel) => {
                let command = [vec![self.nextest.display().to_string()], self.arguments("run", "vm", suite)].concat();
                let job = Job { env, timeout: Some(VM_TIMEOUT_SECONDS), ..Job::new(kernel, cargo::root(), command) };
                boot_and_run(&job, log.vm_output()).map(|code| code == 0)
            }
            Kind::PowerLoss => {
                tests.iter().try_fold(true, |all, (binary, name)| Ok(power_loss::run(binary, name, &env, &log)? && all))
            }
            Kind::Doctests => run_logged(cargo::command().args(["test", "--doc", "--quiet"]).args(SELECTION), &log),
        })?;
        Ok(log.finish(succeeded))
    }

    /// Returns the binary and name of each selected test in a suite, and rejects `#[ignore]`.
    fn list(&self, suite: &Suite) -> Result<Vec<(PathBuf, String)>, Error> {
        let mut command = process::command(&self.nextest);
        command.args(self.arguments("list", "default", suite)).arg("--message-format=json");
        let listing: Listing = serde_json::from_str(&process::output(&mut command)?)
            .map_err(|error| Error::UnexpectedOutput { program: "cargo nextest list", reason: error.to_string() })?;
        let mut tests = Vec::new();
        for binary in listing.rust_suites.into_values() {
            for (name, case) in binary.testcases {
                if case.ignored {
                    return Err(Error::Rules { violations: vec![format!("test {name} is ignored; fix or delete it")] });
                }
                if case.filter_match["status"] == "matches" {
                    tests.push((binary.binary_path.clone(), name));
                }
            }
        }
        Ok(tests)
    }

    fn arguments(&self, subcommand: &str, profile: &str, suite: &Suite) -> Vec<String> {
        vec![
            "nextest".to_owned(),
            subcommand.to_owned(),
            "--color=never".to_owned(),
            format!("--profile={profile}"),
            format!("--binaries-metadata={}", self.build.path("binaries.json").display()),
            format!("--cargo-metadata={}", self.build.path("cargo.json").display()),
            format!("--filterset=({}) & ({})", suite.filter, self.selection.as_deref().unwrap_or("all()")),
        ]
    }
}

/// Runs a command with its stdout and stderr sent to `log`. Returns whether it succeeded.
fn run_logged(command: &mut Command, log: &SuiteLog) -> Result<bool, Error> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(process::start_error(command))?;
    let (stdout, stderr) = progress::join(
        || child.stdout.as_mut().map(|pipe| io::copy(pipe, &mut log.writer())).transpose(),
        || child.stderr.as_mut().map(|pipe| io::copy(pipe, &mut log.writer())).transpose(),
    );
    stdout.and(stderr).map_err(Error::file("forward", "the test output"))?;
    Ok(child.wait().map_err(process::start_error(command))?.success())
}
