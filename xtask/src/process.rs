//! Finds and runs external commands.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};

use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, umask};

use crate::error::Error;
use crate::progress;

/// Sets the umask and the limit of open files, for this process and its commands.
pub(crate) fn reset_inherited_settings() {
    // Other users must be able to read the packages, programs and root file systems that the commands create.
    umask(Mode::from_raw_mode(0o022));

    // virtiofsd keeps a descriptor for each file that its guest has seen, and a login's usual limit is 1,024.
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        eprintln!("warning: failed to raise the limit of open files: {error}");
    }
}

/// Returns `PATH` with the sbin directories appended, which Debian omits for regular users.
pub(crate) fn search_path() -> OsString {
    let mut path = env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/local/sbin:/usr/sbin:/sbin");
    path
}

/// Builds a command that is resolved with [`search_path`].
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env("PATH", search_path());
    // `cargo run` sets these variables for xtask. Build scripts watch them, so passing them on would cause rebuilds.
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// Returns the executable that [`command`] would run, or `None` if it is not installed.
pub(crate) fn find(program: &str) -> Option<PathBuf> {
    find_in(&search_path(), program)
}

/// Returns the executable that a test host would run. Its search path has only packaged programs.
pub(crate) fn find_packaged(program: &str) -> Option<PathBuf> {
    find_in("/usr/sbin:/usr/bin:/sbin:/bin".as_ref(), program)
}

fn find_in(path: &OsStr, program: &str) -> Option<PathBuf> {
    env::split_paths(path)
        .map(|dir| dir.join(program))
        .find(|file| std::fs::metadata(file).is_ok_and(|m| m.is_file() && m.mode() & 0o111 != 0))
}

/// Returns a path that starts this program, even if a build has replaced its file since.
pub(crate) fn own_program() -> String {
    format!("/proc/{}/exe", std::process::id())
}

/// Returns whether the effective user is root.
pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Prints a command and runs it with inherited output. Fails on a nonzero exit code.
pub(crate) fn run(command: &mut Command) -> Result<(), Error> {
    let command_line = command_line(command);
    progress::print(&format!("+ {command_line}"));
    match status(command)? {
        status if status.success() => Ok(()),
        status => Err(Error::Failed { command: command_line, status }),
    }
}

/// Runs a command and returns its exit status.
pub(crate) fn status(command: &mut Command) -> Result<ExitStatus, Error> {
    command.status().map_err(start_error(command))
}

/// Runs a command with inherited stderr and returns its stdout. Fails on a nonzero exit code.
pub(crate) fn output(command: &mut Command) -> Result<String, Error> {
    command.stderr(Stdio::inherit());
    let output = command.output().map_err(start_error(command))?;
    if !output.status.success() {
        return Err(Error::Failed { command: command_line(command), status: output.status });
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a command without input, copies its stdout and stderr, and returns its exit status.
pub(crate) fn forward(
    command: &mut Command,
    out: &mut (impl Write + Send),
    err: &mut impl Write,
) -> Result<ExitStatus, Error> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(start_error(command))?;
    let (stdout, stderr) = progress::join(
        || child.stdout.as_mut().map(|pipe| io::copy(pipe, out)).transpose(),
        || child.stderr.as_mut().map(|pipe| io::copy(pipe, err)).transpose(),
    );
    stdout.and(stderr).map_err(Error::file("forward", "the output"))?;
    child.wait().map_err(start_error(command))
}

/// Returns a `map_err` closure for a failure to spawn `command`.
pub(crate) fn start_error(command: &Command) -> impl FnOnce(io::Error) -> Error + use<> {
    let program = command.get_program().to_string_lossy().into_owned();
    move |source| Error::Start { program, source }
}

/// Converts a status to a shell-style exit code, which is 128 plus the signal number for a killed process.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    u8::try_from(code).unwrap_or(1)
}

fn command_line(command: &Command) -> String {
    let mut args = vec![command.get_program().to_string_lossy().into_owned()];
    if let Some(name) = PathBuf::from(command.get_program()).file_name() {
        args = vec![name.to_string_lossy().into_owned()];
    }
    args.extend(command.get_args().map(|a| a.to_string_lossy().into_owned()));
    args.join(" ")
}
