//! Runs single commands as root, so that xtask, Cargo and npm run as the user.

use std::ffi::OsString;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;
use std::{env, thread};

use crate::error::Error;
use crate::process;

/// The prefixes of the environment variables that commands inherit despite sudo.
const INHERITED: [&str; 9] =
    ["CARGO", "RUST", "NEXTEST_", "TRUNKLINE_", "XDG_CACHE_HOME", "NO_COLOR", "UPDATE_", "http", "no_proxy"];

/// Shorter than the time for which sudo remembers a password by default.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// Asks for the password unless this process is root, and keeps sudo from asking again in the middle of a long task.
///
/// `reason` completes the sentence "because it ...".
pub(crate) fn authorize(reason: &'static str) -> Result<(), Error> {
    static IS_AUTHORIZED: OnceLock<bool> = OnceLock::new();
    let ask = || {
        if process::find("sudo").is_none() {
            return false;
        }
        eprintln!("This command uses sudo because it {reason}.");
        if !process::command("sudo").arg("true").status().is_ok_and(|status| status.success()) {
            return false;
        }
        thread::spawn(|| {
            loop {
                thread::sleep(REFRESH_INTERVAL);
                let _ = process::command("sudo").args(["-n", "true"]).stdin(Stdio::null()).output();
            }
        });
        true
    };
    if process::is_root() || *IS_AUTHORIZED.get_or_init(ask) { Ok(()) } else { Err(Error::NotRoot { reason }) }
}

/// Returns a command with the same arguments, variables and directory that runs as root. Redirections are not copied.
pub(crate) fn elevate(command: &Command) -> Command {
    let variables = || command.get_envs().filter_map(|(name, value)| Some((name, value?)));
    let mut elevated = process::command(if process::is_root() { command.get_program() } else { "sudo".as_ref() });
    if !process::is_root() {
        let inherited = env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
        let inherited = inherited.filter(|name| INHERITED.iter().any(|prefix| name.starts_with(prefix)));
        let own = variables().map(|(name, _)| name.to_string_lossy().into_owned());
        let names: Vec<String> = inherited.chain(own).collect();
        // sudo replaces these two whatever it is asked to preserve. The tests find their cache through HOME.
        let assign = |name: &str, value| OsString::from_iter([format!("{name}=").into(), value]);
        elevated.arg(format!("--preserve-env={}", names.join(","))).arg("env");
        elevated.arg(assign("PATH", process::search_path())).args(env::var_os("HOME").map(|home| assign("HOME", home)));
        elevated.arg(command.get_program());
    }
    elevated.args(command.get_args()).envs(variables());
    if let Some(directory) = command.get_current_dir() {
        elevated.current_dir(directory);
    }
    elevated
}
