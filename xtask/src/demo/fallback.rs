//! Prepares and runs the tour or the LAN demo, which adapt to this machine.
//!
//! They use `trunkline run` if Docker does not start, and a virtual machine if the kernel lacks ipvlan or 802.1Q.

use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, ExitStatus, Stdio};

use serde_json::{Value, json};

use super::{Args, Demo};
use crate::error::Error;
use crate::setup::{packages, services};
use crate::vm::{self, Job, KERNELS};
use crate::{cargo, lab, probe, process, progress, sudo, supervisor};

/// The time limit for the virtual machine. When it is emulated, the LAN demo takes several minutes.
const VM_TIMEOUT_SECONDS: u64 = 1800;

/// How the demo in the virtual machine starts the line in which it gives up on Docker.
const NO_DOCKER: &str = "no Docker: ";

/// What this machine can offer the demo.
struct Prepared {
    /// Why Docker could not be downloaded.
    docker_error: Option<Error>,
    trunk: Trunk,
}

/// Where the chapters that need ipvlan and 802.1Q run.
enum Trunk {
    OnHost,
    InVm,
    /// They need a virtual machine, which could not be downloaded.
    Nowhere(Error),
}

/// Runs the tour or the LAN demo, and returns its exit code.
pub(super) fn run(args: &Args) -> Result<u8, Error> {
    let name = if args.demo == Demo::Lan { "lan" } else { "tour" };
    let (binaries, prepared) = super::build_while(args, || prepare(args.demo))?;
    let program = binaries.join("trunkline-demo").display().to_string();
    let trunkline = binaries.join("trunkline");

    let mut words = vec![program.clone(), name.to_owned()];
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
        words.push("--from-vm".to_owned());
    }

    let mut command = sudo::elevate(supervisor::command(&lab::wrap(words)?).env("TRUNKLINE_BIN", &trunkline));
    let mut demo = command.stdin(Stdio::piped()).spawn().map_err(process::start_error(&command))?;
    // The virtual machine boots while the tour shows its first chapters.
    if let Some(mut input) = demo.stdin.take() {
        let played = match prepared.trunk {
            Trunk::OnHost => Ok(()),
            Trunk::InVm => play_in_vm(vec![program, format!("{name}-in-vm")], &trunkline, &mut input),
            Trunk::Nowhere(error) => Err(error.to_string()),
        };
        if let Err(reason) = played {
            do_without_vm(args.demo, &mut input, &reason);
        }
    }
    demo.wait().map(process::exit_code).map_err(process::start_error(&command))
}

fn prepare(demo: Demo) -> Result<Prepared, Error> {
    let is_kernel_suitable = if demo == Demo::Lan {
        packages::install(&[packages::TOUR, packages::LAN_DEMO])?;
        services::unpack(&[services::BUSYBOX])?;
        probe::lan_demo()?
    } else {
        packages::install(&[packages::TOUR])?;
        services::unpack(&[services::BUSYBOX, services::ETCD])?;
        probe::trunk()?
    };

    let docker_error = super::prepare_docker().err();
    let trunk = if is_kernel_suitable {
        Trunk::OnHost
    } else {
        vm::install(KERNELS[0]).map_or_else(Trunk::Nowhere, |()| Trunk::InVm)
    };
    Ok(Prepared { docker_error, trunk })
}

/// Runs `command` in a virtual machine, and sends the demo the messages of `dev/demo/src/vm.rs`.
///
/// Fails with the reason only if the machine cannot start.
fn play_in_vm(command: Vec<String>, trunkline: &Path, demo: &mut ChildStdin) -> Result<(), String> {
    let mut job = Job {
        env: vec![("TRUNKLINE_BIN".to_owned(), trunkline.display().to_string())],
        timeout: Some(VM_TIMEOUT_SECONDS),
        ..Job::new(KERNELS[0], cargo::root(), command)
    };
    let mut result = relay_output(&job, demo);

    // A new machine is free of whatever a stuck Docker has left running.
    if let Ok(outcome) = &result
        && let Some(reason) = outcome.error_after(NO_DOCKER)
    {
        let notice = format!("Docker did not start there, so the machine uses `trunkline run` instead: {reason}");
        send(demo, &json!({ "fall_back": notice }));
        job.command.push("--without-docker".to_owned());
        result = relay_output(&job, demo);
    }

    let outcome = result.map_err(|error| error.to_string())?;
    if !outcome.status.success() {
        // Only xtask's own errors start this way. A failure inside the machine must fail the demo.
        if !outcome.has_output
            && let Some(reason) = outcome.error_after("error: ")
        {
            return Err(reason.to_owned());
        }
        for line in outcome.stderr.lines() {
            send(demo, &json!({ "line": line }));
        }
    }
    send(demo, &json!({ "success": outcome.status.success() }));
    Ok(())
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

/// Runs `job`, and passes each line of its output to the demo as soon as it is printed.
fn relay_output(job: &Job, demo: &mut ChildStdin) -> io::Result<Outcome> {
    let mut command = vm::supervised_command(job);
    let mut machine = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let stdout = machine.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;

    let relay = || {
        let mut has_output = false;
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            send(demo, &json!({ "line": line }));
            has_output = true;
        }
        has_output
    };
    let (has_output, output) = progress::join(relay, || machine.wait_with_output());
    let output = output?;
    Ok(Outcome { status: output.status, has_output, stderr: String::from_utf8_lossy(&output.stderr).into_owned() })
}

/// Lets the tour continue with its other chapters. The LAN demo has no others, so it fails.
fn do_without_vm(demo: Demo, input: &mut ChildStdin, error: &str) {
    let is_tour = demo == Demo::Tour;
    let skipped = if is_tour { "this chapter" } else { "all chapters" };
    let notice = format!("Skipping {skipped}, because the virtual machine cannot start: {}", summarize(error));
    send(input, &json!({ "fall_back": notice }));
    send(input, &json!({ "success": is_tour }));
}

fn send(demo: &mut ChildStdin, message: &Value) {
    // If the demo has already failed, it no longer reads its input. Its exit code then reports the failure.
    let _ = writeln!(demo, "{message}");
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
