//! Prepares and runs the tour. It uses Docker and a virtual machine if it can, but needs neither.

use std::io::Write;
use std::path::Path;
use std::process::{ChildStdin, Stdio};

use serde_json::{Value, json};

use super::Args;
use crate::error::Error;
use crate::setup::{packages, services};
use crate::vm::{self, Job, KERNELS};
use crate::{cargo, lab, probe, process, sudo, supervisor};

/// The time limit for the trunk's chapter in a virtual machine, which usually takes less than 30 seconds.
const VM_TIMEOUT_SECONDS: u64 = 600;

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
    match prepared.trunk {
        Trunk::OnHost => {}
        Trunk::InVm => send(tour.stdin.take(), &play_trunk_in_vm(demo, &trunkline)),
        Trunk::Nowhere(error) => send(tour.stdin.take(), &json!({ "error": summarize(&error.to_string()) })),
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

/// Returns the chapter's result, in the form that `dev/demo/src/tour/trunk.rs` describes.
fn play_trunk_in_vm(demo: String, trunkline: &Path) -> Value {
    let job = Job {
        env: vec![("TRUNKLINE_BIN".to_owned(), trunkline.display().to_string())],
        timeout: Some(VM_TIMEOUT_SECONDS),
        ..Job::new(KERNELS[0], cargo::root(), vec![demo, "trunk".to_owned()])
    };
    let mut command = vm::supervised_command(&job);
    let output = match command.stdin(Stdio::null()).output() {
        Ok(output) => output,
        Err(error) => return json!({ "error": error.to_string() }),
    };

    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        return json!({ "output": stdout, "success": true });
    }
    // Only xtask's own errors start this way. A failure of the demo inside the machine must fail the tour.
    if stdout.is_empty()
        && let Some(reason) = stderr.lines().find_map(|line| line.strip_prefix("error: "))
    {
        return json!({ "error": summarize(reason) });
    }
    json!({ "output": format!("{stdout}{stderr}"), "success": false })
}

fn send(input: Option<ChildStdin>, result: &Value) {
    // If the tour has already failed, it no longer reads its input. Its exit code then reports the failure.
    if let Some(mut input) = input {
        let _ = write!(input, "{result}");
    }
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
