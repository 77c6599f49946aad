//! Prepares and runs the tour. It uses Docker and a virtual machine if it can, but needs neither.

use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, ExitStatus, Stdio};

use serde_json::{Value, json};

use super::Args;
use crate::error::Error;
use crate::setup::{packages, services};
use crate::vm::{self, Job, KERNELS};
use crate::{cargo, lab, probe, process, progress, sudo, supervisor};

/// The time limit for the trunk's chapter in a virtual machine, which usually takes less than two minutes.
const VM_TIMEOUT_SECONDS: u64 = 900;

/// How `trunkline-demo trunk` starts the line in which it gives up on Docker.
const NO_DOCKER: &str = "no Docker: ";

/// What this machine can offer the tour.
struct Prepared {
    /// Why Docker could not be downloaded.
    docker_error: Option<Error>,
    trunk: Trunk,
}

/// Where the chapter about ipvlan and 802.1Q runs.
enum Trunk {
    OnHost,
    InVm,
    /// It needs a virtual machine, which could not be downloaded.
    Nowhere(Error),
}

/// Runs the tour and returns its exit code.
pub(super) fn run(args: &Args) -> Result<u8, Error> {
    let (binaries, prepared) = super::build_while(args, prepare)?;
    let demo = binaries.join("trunkline-demo").display().to_string();
    let trunkline = binaries.join("trunkline");

    let mut words = vec![demo.clone(), "tour".to_owned()];
    if let Some(path) = &args.svg {
        words.push(format!("--svg={}", path.display()));
    }
    if args.strict {
        words.push("--strict".to_owned());
    }
    if let Some(error) = &prepared.docker_error {
        words.push(format!("--without-docker={}", summarize(&error.to_string())));
    }
    if !matches!(prepared.trunk, Trunk::OnHost) {
        words.push("--trunk-in-vm".to_owned());
    }

    let mut command = sudo::elevate(supervisor::command(&lab::wrap(words)?).env("TRUNKLINE_BIN", &trunkline));
    let mut tour = command.stdin(Stdio::piped()).spawn().map_err(process::start_error(&command))?;
    // The virtual machine boots while the tour shows its first chapters.
    if let Some(mut input) = tour.stdin.take() {
        match prepared.trunk {
            Trunk::OnHost => {}
            Trunk::InVm => play_trunk_in_vm(&demo, &trunkline, &mut input),
            Trunk::Nowhere(error) => skip_trunk(&mut input, &error.to_string()),
        }
    }
    tour.wait().map(process::exit_code).map_err(process::start_error(&command))
}

fn prepare() -> Result<Prepared, Error> {
    packages::install(&[packages::TOUR])?;
    services::unpack(&[services::BUSYBOX, services::ETCD])?;

    let docker_error = super::prepare_docker().err();
    let trunk = if probe::trunk()? {
        Trunk::OnHost
    } else {
        vm::install(KERNELS[0]).map_or_else(Trunk::Nowhere, |()| Trunk::InVm)
    };
    Ok(Prepared { docker_error, trunk })
}

/// Plays the chapter in a virtual machine, and sends the tour the messages of `dev/demo/src/tour/trunk_vm.rs`.
fn play_trunk_in_vm(demo: &str, trunkline: &Path, tour: &mut ChildStdin) {
    let mut job = Job {
        env: vec![("TRUNKLINE_BIN".to_owned(), trunkline.display().to_string())],
        timeout: Some(VM_TIMEOUT_SECONDS),
        ..Job::new(KERNELS[0], cargo::root(), vec![demo.to_owned(), "trunk".to_owned()])
    };
    let mut result = relay_output(&job, tour);

    // A new machine is free of whatever a stuck Docker has left running.
    if let Ok(outcome) = &result
        && let Some(reason) = outcome.error_after(NO_DOCKER)
    {
        let notice = format!("Docker did not start there, so this chapter uses `trunkline run` instead: {reason}");
        send(tour, &json!({ "fall_back": notice }));
        job.command.push("--without-docker".to_owned());
        result = relay_output(&job, tour);
    }

    let outcome = match result {
        Ok(outcome) => outcome,
        Err(error) => return skip_trunk(tour, &error.to_string()),
    };
    if !outcome.status.success() {
        // Only xtask's own errors start this way. A failure of the demo inside the machine must fail the tour.
        if !outcome.has_output
            && let Some(reason) = outcome.error_after("error: ")
        {
            return skip_trunk(tour, reason);
        }
        for line in outcome.stderr.lines() {
            send(tour, &json!({ "line": line }));
        }
    }
    send(tour, &json!({ "success": outcome.status.success() }));
}

/// How a virtual machine has ended.
struct Outcome {
    status: ExitStatus,
    /// Whether it has printed anything to stdout.
    has_output: bool,
    stderr: String,
}

impl Outcome {
    /// Returns the rest of the first line of stderr that starts with `prefix`.
    fn error_after(&self, prefix: &str) -> Option<&str> {
        self.stderr.lines().find_map(|line| line.strip_prefix(prefix))
    }
}

/// Runs `job`, and passes each line of its output to the tour as soon as it is printed.
fn relay_output(job: &Job, tour: &mut ChildStdin) -> io::Result<Outcome> {
    let mut command = vm::supervised_command(job);
    let mut machine = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let stdout = machine.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;

    let relay = || {
        let mut has_output = false;
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            send(tour, &json!({ "line": line }));
            has_output = true;
        }
        has_output
    };
    let (has_output, output) = progress::join(relay, || machine.wait_with_output());
    let output = output?;
    Ok(Outcome { status: output.status, has_output, stderr: String::from_utf8_lossy(&output.stderr).into_owned() })
}

fn skip_trunk(tour: &mut ChildStdin, error: &str) {
    let notice = format!("Skipping this chapter, because the virtual machine cannot start: {}", summarize(error));
    send(tour, &json!({ "fall_back": notice }));
    send(tour, &json!({ "success": true }));
}

fn send(tour: &mut ChildStdin, message: &Value) {
    // If the tour has already failed, it no longer reads its input. Its exit code then reports the failure.
    let _ = writeln!(tour, "{message}");
}

/// Shortens an error to one line, without the log that may follow it.
fn summarize(error: &str) -> String {
    // apt prints its own errors after lines of progress.
    if let Some(cause) = error.lines().find_map(|line| line.strip_prefix("E: ")) {
        return format!("apt-get failed: {cause}");
    }
    let first = error.lines().next().unwrap_or_default();
    first.trim_end_matches(" Last console output:").trim_end_matches([':', '.']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_fit_on_one_line() {
        let boot = Error::Boot { console: "SeaBIOS\nKernel panic".to_owned() };
        assert_eq!(summarize(&boot.to_string()), "the virtual machine failed to boot");

        let log = "Reading package lists...\nE: Unable to locate package docker.io".to_owned();
        let apt = Error::Apt { arguments: "install docker.io".to_owned(), log };
        assert_eq!(summarize(&apt.to_string()), "apt-get failed: Unable to locate package docker.io");
    }
}
