//! The job description that `run` passes to its child processes.

use std::net::IpAddr;
use std::path::PathBuf;

use model::request::SandboxRequest;
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// The settings for running a command. Its arguments are passed separately because they need not be valid UTF-8.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Job {
    /// The daemon's socket.
    pub(crate) socket: PathBuf,
    /// The request that creates the sandbox. The PID is filled in after the process is spawned.
    pub(crate) request: SandboxRequest,
    pub(crate) setup: Setup,
    /// DNS servers from `--dns`. If empty, the networks' servers are used, falling back to the host's.
    pub(crate) dns: Vec<IpAddr>,
    /// The daemon's run directory, which holds the sandbox's resolv.conf.
    pub(crate) run_dir: PathBuf,
    /// Environment overrides. A `None` value unsets the variable.
    pub(crate) environment: Vec<(String, Option<String>)>,
    /// Whether to keep standard input open in detached mode.
    pub(crate) open_input: bool,
}

/// Settings that the sandbox process applies before it executes the command.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Setup {
    /// Whether to start a new session with setsid(2).
    pub(crate) session: bool,
    /// Whether to make the terminal on the standard streams the controlling terminal.
    pub(crate) terminal: bool,
    /// The user to run the command as.
    pub(crate) user: Option<User>,
    /// The command's working directory.
    pub(crate) directory: Option<PathBuf>,
}

/// A resolved user account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct User {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) groups: Vec<u32>,
    /// The login name, or `None` if the UID is not in `/etc/passwd`.
    pub(crate) name: Option<String>,
    pub(crate) home: String,
    pub(crate) shell: String,
}

impl User {
    /// Returns the environment variables that login(1) would set for this user.
    pub(crate) fn environment(&self) -> Vec<(String, Option<String>)> {
        vec![
            ("HOME".into(), Some(self.home.clone())),
            ("SHELL".into(), Some(self.shell.clone())),
            ("USER".into(), self.name.clone()),
            ("LOGNAME".into(), self.name.clone()),
        ]
    }
}

/// Parses `--env` arguments. As in Docker, a bare `KEY` takes its value from the current environment.
pub(crate) fn environment(texts: &[String]) -> Result<Vec<(String, Option<String>)>, Error> {
    texts.iter().map(|text| parse_variable(text)).collect()
}

fn parse_variable(text: &str) -> Result<(String, Option<String>), Error> {
    match text.split_once('=') {
        Some(("", _)) => {
            Err(Error::Value { what: "env", text: text.to_owned(), expected: "expected KEY=VALUE".into() })
        }
        Some((key, value)) => Ok((key.to_owned(), Some(value.to_owned()))),
        None => Ok((text.to_owned(), std::env::var(text).ok())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_parses_assignments_and_bare_keys() {
        let read = environment(&["A=1=2".into(), "B=".into(), "TRUNKLINE_NOT_SET".into()]).unwrap();
        assert_eq!(read[0], ("A".into(), Some("1=2".into())));
        assert_eq!(read[1], ("B".into(), Some(String::new())));
        assert_eq!(read[2].1, None);
        assert!(environment(&["=x".into()]).is_err());
    }
}
