//! The netavark plugin binary. Its file name selects the driver, and its first argument selects the command.

#![forbid(unsafe_code)]

use std::env;
use std::ffi::{OsStr, OsString};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::{SIGINT, SIGTERM};
use trunkline_netavark::rootless::Pause;
use trunkline_netavark::{Error, spec, verb};

/// Environment variable that overrides the path of the daemon's socket.
const SOCKET_ENV: &str = "TRUNKLINE_SOCKET";

fn main() -> ExitCode {
    let mut command_line = env::args_os();
    let program = PathBuf::from(command_line.next().unwrap_or_default());
    let arguments: Vec<OsString> = command_line.collect();
    let (response, code) = match run(&program, &arguments) {
        Ok(response) => (response, ExitCode::SUCCESS),
        Err(error) => (verb::failure(&error).to_string(), ExitCode::FAILURE),
    };

    // `teardown` has no response body.
    if response.is_empty() {
        return code;
    }
    match writeln!(std::io::stdout().lock(), "{response}") {
        Ok(()) => code,
        // Standard output is broken, so only the exit code can report the failure.
        Err(_) => ExitCode::FAILURE,
    }
}

/// Runs the command in `arguments` and returns the text to print.
fn run(program: &Path, arguments: &[OsString]) -> Result<String, Error> {
    let socket = match env::var_os(SOCKET_ENV) {
        Some(path) if !path.is_empty() => PathBuf::from(path),
        _ => PathBuf::from(api::DEFAULT_SOCKET),
    };

    match arguments {
        [] => verb::write(&verb::info()),
        [command] if command == "info" => verb::write(&verb::info()),
        [command] if command == "create" => {
            let plugin = plugin(program, &socket)?;
            let request = input("create")?;
            let network = plugin.create(&request)?;
            verb::write(&network)
        }
        [command, netns] if command == "setup" => {
            let plugin = plugin(program, &socket)?;
            let request = input("setup")?;
            let status = plugin.setup(Path::new(netns), &request)?;
            verb::write(&status)
        }
        [command, _netns] if command == "teardown" => {
            let plugin = plugin(program, &socket)?;
            ignore_termination_signals()?;
            let request = input("teardown")?;
            plugin.teardown(&request)?;
            Ok(String::new())
        }
        _ => {
            let words: Vec<&str> = arguments.iter().map(|word| word.to_str().unwrap_or_default()).collect();
            Err(Error::Verb { given: words.join(" ") })
        }
    }
}

/// Creates the plugin for the driver that the program's file name selects.
fn plugin<'a>(program: &Path, socket: &'a Path) -> Result<verb::Plugin<'a>, Error> {
    let Some(driver) = program.file_name().and_then(OsStr::to_str).and_then(spec::driver) else {
        return Err(Error::Program { program: program.to_owned() });
    };
    Ok(verb::Plugin { driver, socket, rootless: Pause::find()? })
}

fn input(verb: &'static str) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    std::io::stdin()
        .lock()
        .take(api::MAX_BODY as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| Error::Input { verb, reason: error.to_string() })?;
    if bytes.len() > api::MAX_BODY {
        return Err(Error::Input { verb, reason: format!("it exceeds the limit of {} bytes", api::MAX_BODY) });
    }
    Ok(bytes)
}

/// Ignores SIGINT and SIGTERM, as netavark does, so that stopping Podman cannot interrupt a teardown.
fn ignore_termination_signals() -> Result<(), Error> {
    let flag = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&flag))
            .map_err(|source| Error::Process { operation: "install signal handlers", source })?;
    }
    Ok(())
}
