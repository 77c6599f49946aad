//! The environment in which demos, benchmarks and system tests run, and what it requires of this machine.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::setup::{self, services};
use crate::{cargo, process, progress, sudo, supervisor};

/// Checks that this machine has apt, and that root can create namespaces, which it cannot in an ordinary container.
pub(crate) fn require() -> Result<(), Error> {
    setup::require_root_on_debian("installs packages and creates network namespaces")?;
    // A container with CAP_SYS_ADMIN can create the namespaces, but its sysctls are still read-only.
    match failure(&["unshare", "--net", "--mount", "sh", "-c", "echo 0 >/proc/sys/net/ipv4/ip_forward"])? {
        Some(reason) => Err(Error::NoNamespaces { reason }),
        None => Ok(()),
    }
}

/// Checks that a user other than root can create the namespaces of a rootless container.
pub(crate) fn require_user_namespaces() -> Result<(), Error> {
    let line = "setpriv --reuid=65534 --regid=65534 --clear-groups unshare --map-root-user --net --mount true";
    match failure(&wrap(line.split(' ').map(str::to_owned).collect())?)? {
        Some(reason) => Err(Error::NoUserNamespaces { reason }),
        None => Ok(()),
    }
}

/// Loads `br_netfilter` for the test hosts, and keeps it off for this machine if the machine did not have it.
///
/// A test's Docker would load it anyway, and thereby send the traffic of the machine's own bridges and virtual machines
/// through its firewall.
pub(crate) fn load_bridge_filter() -> Result<(), Error> {
    if Path::new("/proc/sys/net/bridge").exists() {
        return Ok(());
    }
    let script = "modprobe br_netfilter; echo 0 | tee /proc/sys/net/bridge/bridge-nf-call-*";
    if let Some(reason) = failure(&["sh", "-ec", script])? {
        progress::print(&format!(
            "warning: some of Docker's features need the module br_netfilter ({reason})\n\
             hint: in a container, run `sudo modprobe br_netfilter` on its host"
        ));
    }
    Ok(())
}

/// Returns a command that runs `command` with the unpacked servers and the settings of `lab.sh`. It needs root.
pub(crate) fn wrap(command: Vec<String>) -> Result<Vec<String>, Error> {
    let usr = services::root()?.join("usr");
    let script = cargo::root().join("xtask/src/lab.sh");
    let prefix = ["unshare", "--mount", "sh", &script.to_string_lossy(), &usr.to_string_lossy()].map(str::to_owned);
    // A command is already wrapped if xtask has run itself with sudo.
    if command.starts_with(&prefix) {
        return Ok(command);
    }
    Ok(prefix.into_iter().chain(command).collect())
}

/// Runs `command` as root in the environment of [`wrap`], with more `variables`, and returns its exit code.
pub(crate) fn run(command: Vec<String>, variables: &[(&str, PathBuf)]) -> Result<u8, Error> {
    let mut command = sudo::elevate(supervisor::command(&wrap(command)?).envs(variables.iter().cloned()));
    process::status(&mut command).map(process::exit_code)
}

/// Returns a command that runs `command` with only a loopback interface, away from this machine's ports and firewall.
pub(crate) fn offline(command: Vec<String>) -> Vec<String> {
    let prefix = ["unshare", "--net", "sh", "-ec", r#"ip link set lo up; exec "$@""#, "sh"];
    prefix.map(str::to_owned).into_iter().chain(command).collect()
}

/// Runs a command as root, and returns its error message if it fails.
fn failure(words: &[impl AsRef<OsStr>]) -> Result<Option<String>, Error> {
    let mut command = sudo::elevate(process::command(&words[0]).args(&words[1..]));
    let output = command.output().map_err(process::start_error(&command))?;
    if output.status.success() {
        return Ok(None);
    }
    Ok(Some(String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ")))
}
