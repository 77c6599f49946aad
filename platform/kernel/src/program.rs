//! Runs the firewall commands.

use std::io;
use std::process::{Command, Output};

use crate::{Error, child};

/// Runs `program` in the calling thread's namespace with `input` on stdin, and returns its stdout.
pub(crate) fn run(program: &str, arguments: &[&str], input: &str, op: &str) -> Result<String, Error> {
    let failed = |reason: String| Error::Program { op: op.into(), program: program.into(), reason };

    let mut command = Command::new(program);
    // Callers parse the output, so it must not be localized.
    command.args(arguments).env("LC_ALL", "C");
    match child::output(&mut command, input.as_bytes(), child::TIMEOUT) {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(output) => Err(failed(failure_reason(&output))),
        Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(failed(error.to_string())),
        Err(error) => Err(spawn_error(program, op, &error)),
    }
}

fn spawn_error(program: &str, op: &str, error: &io::Error) -> Error {
    let limit = error.raw_os_error().and_then(crate::explain_limit);
    let reason = match error.kind() {
        io::ErrorKind::NotFound => not_found(package(program)),
        _ => limit.map_or_else(|| error.to_string(), str::to_owned),
    };
    Error::NotStarted { op: op.into(), program: program.into(), reason }
}

/// Returns the error message for a missing program, with the command that installs its `package`.
fn not_found(package: &str) -> String {
    format!("command not found; hint: {}", model::Installation::package_hint(package, std::path::Path::exists))
}

/// Returns the first nonempty line of stderr, or else the exit status.
fn failure_reason(output: &Output) -> String {
    let message = String::from_utf8_lossy(&output.stderr);
    match message.lines().map(str::trim).find(|line| !line.is_empty()) {
        Some(line) => line.to_owned(),
        None => output.status.to_string(),
    }
}

fn package(program: &str) -> &str {
    match program {
        "nft" => "nftables",
        "firewall-cmd" => "firewalld",
        _ => "iptables",
    }
}

/// Returns whether `program` can be executed.
pub(crate) fn exists(program: &str) -> bool {
    !matches!(run(program, &["--version"], "", "run"), Err(Error::NotStarted { .. }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_errors_include_stderr_or_install_hint() {
        let message = |program: &str, arguments: &[&str]| run(program, arguments, "input", "masquerade").unwrap_err();
        let missing = message("trunkline-nosuch", &[]).to_string();
        assert!(missing.starts_with("masquerade: trunkline-nosuch: command not found; hint: install "), "{missing}");
        let failed = message("sh", &["-c", "echo; echo '  no such chain' >&2; exit 1"]).to_string();
        assert_eq!(failed, "masquerade: sh: no such chain");
        assert_eq!(message("sh", &["-c", "exit 4"]).to_string(), "masquerade: sh: exit status: 4");
        assert_eq!(run("cat", &[], "input", "masquerade").unwrap(), "input");
        assert!(exists("sh"));
        assert!(!exists("trunkline-nosuch"));
    }
}
