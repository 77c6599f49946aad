//! Calls a third-party IPAM plugin (CNI specification section 4, "Plugin Delegation").
//!
//! This binary executes the plugin instead of asking the daemon to. The plugin therefore gets the container runtime's
//! privileges, environment and view of the file system, and no caller can make the daemon execute a file.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::PathBuf;
use std::process::Command;
use std::{env, io};

use rustix::fs::{Access, MemfdFlags, access, memfd_create};

use crate::Error;
use crate::call::Call;

/// Set in the plugin's environment, to detect an `ipam.type` that leads back to this binary.
const NESTED: &str = "TRUNKLINE_CNI_DELEGATED";

/// The size limit for a plugin's output.
const MAX_OUTPUT_BYTES: usize = 256 << 10;

/// A third-party IPAM plugin, with the configuration to pass to it.
pub(crate) struct IpamPlugin<'a> {
    name: &'a str,
    path: PathBuf,
    configuration: &'a [u8],
}

impl<'a> IpamPlugin<'a> {
    /// Finds the plugin `name` in the directories of `CNI_PATH`.
    pub(crate) fn find(name: &'a str, call: &'a Call) -> Result<Self, Error> {
        if name.contains('/') || env::var_os(NESTED).is_some() {
            return Err(Error::Configuration(format!("ipam.type {name:?} is not the name of an IPAM plugin")));
        }

        let search = call.variable("CNI_PATH");
        for directory in env::split_paths(search) {
            let path = directory.join(name);
            if !directory.as_os_str().is_empty() && access(&path, Access::EXEC_OK).is_ok() {
                return Ok(Self { name, path, configuration: &call.configuration });
            }
        }
        Err(Error::IpamNotFound { name: name.into(), path: search.to_string_lossy().into() })
    }

    /// Runs the CNI `command` and returns the plugin's output.
    pub(crate) fn call(&self, command: impl AsRef<OsStr>) -> Result<Vec<u8>, Error> {
        let failed = |code, reason: String| Error::IpamFailed { name: self.name.into(), code, reason };
        let (success, output) = self.run(command.as_ref()).map_err(|error| failed(None, error.to_string()))?;
        // A NUL would end the result early when it is forwarded to the daemon.
        if output.len() > MAX_OUTPUT_BYTES || output.contains(&0) {
            return Err(failed(None, "its output is too large or is not JSON".into()));
        }
        if success {
            return Ok(output);
        }

        let error: serde_json::Value = serde_json::from_slice(&output).unwrap_or_default();
        let code = error["code"].as_u64().and_then(|code| u32::try_from(code).ok());
        Err(match (error["msg"].as_str(), error["details"].as_str()) {
            (Some(message), Some(details)) => failed(code, format!("{message}; {details}")),
            (Some(message), None) => failed(code, message.into()),
            (None, _) => failed(code, "it exited without a CNI error message".into()),
        })
    }

    /// Executes the plugin. Its streams are in-memory files, which unlike pipes cannot fill up and block it.
    fn run(&self, command: &OsStr) -> io::Result<(bool, Vec<u8>)> {
        let mut input = File::from(memfd_create(c"input", MemfdFlags::CLOEXEC)?);
        let mut output = File::from(memfd_create(c"output", MemfdFlags::CLOEXEC)?);
        input.write_all(self.configuration)?;
        input.rewind()?;

        let status = Command::new(&self.path)
            .env("CNI_COMMAND", command)
            .env(NESTED, "1")
            .stdin(input)
            .stdout(output.try_clone()?)
            .status()?;

        output.rewind()?;
        let mut text = Vec::new();
        output.take(MAX_OUTPUT_BYTES as u64 + 1).read_to_end(&mut text)?;
        Ok((status.success(), text))
    }
}
