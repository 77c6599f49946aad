//! The settings that every test host starts with, whatever the machine that runs the tests has.
//!
//! A new namespace or process would otherwise copy the machine's sysctls, files and environment. A test host borrows
//! only the kernel and the programs in /usr, which `xtask/src/lab.sh` completes. A test that needs another setting
//! changes it on its own host.

pub(crate) mod files;
pub(crate) mod sysctls;

use std::env;
use std::ffi::OsStr;
use std::process::Command;

/// The search path of a test host. It has only packaged programs.
pub const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// Builds a command with a test host's environment, for the namespaces of the thread that starts it.
///
/// Use this instead of [`Command::new`], which passes on the user's proxy, locale and settings for Docker or etcd.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_clear().envs([("PATH", PATH), ("HOME", "/root"), ("LANG", "C.UTF-8"), ("TERM", "xterm")]);
    if let Some(value) = env::var_os("RUST_BACKTRACE") {
        command.env("RUST_BACKTRACE", value);
    }
    command
}
