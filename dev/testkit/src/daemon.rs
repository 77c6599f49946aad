//! Runs the real daemon on a test host, with private state.

use std::ffi::OsStr;
use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::{env, fs};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::reaper::Reaper;
use crate::supervisor::Supervisor;
use crate::{Error, Host, Output, command};

/// The environment variable that gives the CLI the daemon's socket path.
const SOCKET: &str = "TRUNKLINE_SOCKET";

/// The environment variable that marks `trunkline run` workloads for [`Reaper`]. Container runtimes and plugins are
/// identified by [`SOCKET`], but `run` removes that variable from its workloads.
const MARKER_ENV: &str = "LAB_DAEMON";

/// The environment variable with the directory in which the daemon records the requests of `explain`.
const RECORDINGS_ENV: &str = "TRUNKLINE_RECORDINGS";

/// Returns the path of the binary under test. Fails if `TRUNKLINE_BIN` does not name a file.
pub fn program() -> Result<PathBuf, Error> {
    binary_from_env("TRUNKLINE_BIN")
}

/// Returns the path of the shipped CNI plugin. Fails if `TRUNKLINE_CNI_BIN` does not name a file.
pub fn cni_program() -> Result<PathBuf, Error> {
    binary_from_env("TRUNKLINE_CNI_BIN")
}

fn binary_from_env(variable: &'static str) -> Result<PathBuf, Error> {
    let path = env::var_os(variable).map(PathBuf::from).filter(|path| path.is_file());
    path.ok_or(Error::NoProgram { variable })
}

/// Creates this test's own directory for recordings, if `cargo xtask record` has asked for them.
fn recordings_of_test() -> Result<Option<PathBuf>, Error> {
    let Some(all) = env::var_os(RECORDINGS_ENV) else { return Ok(None) };
    // nextest runs each test in a process of its own, and passes the test's name.
    let Some(test) = env::args().skip(1).find(|argument| argument.contains("::")) else { return Ok(None) };

    let directory = Path::new(&all).join(test.replace("::", "."));
    fs::create_dir_all(&directory).map_err(Error::io("create a directory for recordings"))?;
    // The user who has started the tests must be able to remove root's files.
    fs::set_permissions(&directory, Permissions::from_mode(0o777)).map_err(Error::io("share the recordings"))?;
    Ok(Some(directory))
}

/// A `trunkline daemon` process on a test host, with its state, socket and log in a temporary directory.
///
/// The daemon and its `trunkline run` workloads are killed when this value is dropped or this process exits.
pub struct TestDaemon<'h> {
    directory: TempDir,
    process: Supervisor<'h>,
    reaper: Reaper,
    /// Extra arguments for `trunkline daemon`.
    arguments: Vec<String>,
    /// The state directory.
    state: PathBuf,
}

impl<'h> TestDaemon<'h> {
    /// Starts the daemon from `TRUNKLINE_BIN` and waits until it is ready.
    pub fn start(host: &'h Host) -> Result<Self, Error> {
        Self::start_program(host, &program()?)
    }

    /// Starts the daemon from `TRUNKLINE_BIN` with extra arguments and waits until it is ready.
    pub fn start_with<A: AsRef<str>>(host: &'h Host, arguments: &[A]) -> Result<Self, Error> {
        Self::start_program_with(host, &program()?, arguments)
    }

    /// Starts `program` as the daemon and waits until it is ready.
    pub fn start_program(host: &'h Host, program: &Path) -> Result<Self, Error> {
        Self::start_program_with::<&str>(host, program, &[])
    }

    /// Starts the daemon from `TRUNKLINE_BIN` with a caller-owned state directory and waits until it is ready.
    pub fn start_on(host: &'h Host, state: &Path) -> Result<Self, Error> {
        Self::start_state::<&str>(host, &program()?, &[], Some(state))
    }

    /// Starts `program` as the daemon with extra arguments and waits until it is ready.
    pub fn start_program_with<A: AsRef<str>>(host: &'h Host, program: &Path, arguments: &[A]) -> Result<Self, Error> {
        Self::start_state(host, program, arguments, None)
    }

    fn start_state<A: AsRef<str>>(
        host: &'h Host,
        program: &Path,
        arguments: &[A],
        state: Option<&Path>,
    ) -> Result<Self, Error> {
        let directory = TempDir::with_prefix("trunkline-lab-").map_err(Error::io("create a temporary directory"))?;
        let bin = directory.path().join("bin");
        fs::create_dir(&bin).map_err(Error::io("create a temporary directory"))?;
        symlink(program, bin.join("trunkline")).map_err(Error::io("create a symlink to the binary"))?;
        let reaper = Reaper::watch(
            [MARKER_ENV, SOCKET].map(|name| format!("{name}={}", socket(&directory).display())),
            directory.path(),
        )?;
        let arguments = arguments.iter().map(|a| a.as_ref().to_owned()).collect();
        let state = state.map_or_else(|| directory.path().join("state"), Path::to_owned);
        let process = Supervisor::new(host, program, directory.path());
        let mut daemon = Self { directory, process, reaper, arguments, state };
        daemon.launch()?;
        Ok(daemon)
    }

    /// Starts the daemon again after [`Self::stop`], [`Self::kill9`] or [`Self::cut_power`], and waits for it.
    pub fn launch(&mut self) -> Result<(), Error> {
        self.launch_with_env(&[])
    }

    /// Works like [`Self::launch`], with more environment `variables`.
    pub fn launch_with_env(&mut self, variables: &[(&str, &str)]) -> Result<(), Error> {
        self.host().power_on()?;
        let mut command = self.cli_command(["daemon", "--state-dir"]);
        command.arg(self.state_dir()).arg("--run-dir").arg(self.run_dir()).arg("--socket").arg(self.socket());
        command.args(&self.arguments).envs(variables.iter().copied());
        if let Some(directory) = recordings_of_test()? {
            command.env(RECORDINGS_ENV, directory);
        }
        self.process.launch(command)
    }

    /// Stops the daemon with SIGTERM and returns its exit status.
    pub fn stop(&mut self) -> Result<ExitStatus, Error> {
        self.process.terminate(Signal::TERM)
    }

    /// Kills the daemon with SIGKILL and returns its exit status.
    pub fn kill9(&mut self) -> Result<ExitStatus, Error> {
        self.process.terminate(Signal::KILL)
    }

    /// Cuts the host's power, which kills the daemon, its etcd and its workloads. Only the state directory remains: the
    /// host gets a new network namespace, runtime directory and boot ID. [`Self::launch`] turns it on again.
    pub fn cut_power(&mut self) -> Result<(), Error> {
        self.host().power_off(|| {
            let _ = self.process.terminate(Signal::KILL);
            self.reaper.kill_processes();
        })?;
        // Deleting a mount point from another mount namespace unmounts it (mount_namespaces(7)).
        fs::remove_dir_all(self.run_dir()).map_err(Error::io("remove the runtime directory"))
    }

    /// Restarts the daemon. Fails if it does not shut down cleanly.
    pub fn restart(&mut self) -> Result<(), Error> {
        let status = self.stop()?;
        if status.success() { self.launch() } else { Err(self.process.exit_error(status)) }
    }

    /// Restarts the daemon from `program`, keeping its state. Later CLI calls also use `program`.
    pub fn restart_as(&mut self, program: &Path) -> Result<(), Error> {
        let status = self.stop()?;
        if !status.success() {
            return Err(self.process.exit_error(status));
        }
        let link = self.directory.path().join("bin/trunkline");
        fs::remove_file(&link)
            .and_then(|()| symlink(program, &link))
            .map_err(Error::io("create a symlink to the binary"))?;
        self.process.set_program(program);
        self.launch()
    }

    /// Builds a `trunkline` command that runs on the daemon's host and connects to this daemon.
    pub fn cli_command<I: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = I>) -> Command {
        self.command(&self.process.program().to_string_lossy(), arguments)
    }

    /// Builds a shell command for the daemon's host, with a `trunkline` on `PATH` that connects to this daemon.
    pub fn shell_command(&self, line: &str) -> Command {
        let mut command = self.command("sh", ["-c", line]);
        command.env("PATH", format!("{}/bin:{}", self.directory.path().display(), crate::PATH));
        command
    }

    /// Runs [`Self::shell_command`] and captures its output.
    pub fn shell(&self, line: &str) -> Result<Output, Error> {
        let mut output = command::run(self.host().name(), self.shell_command(line))?;
        line.clone_into(&mut output.command);
        Ok(output)
    }

    fn command<I: AsRef<OsStr>>(&self, program: &str, arguments: impl IntoIterator<Item = I>) -> Command {
        let mut command = self.host().command(program, arguments);
        command.env(SOCKET, self.socket()).env(MARKER_ENV, self.socket());
        command
    }

    /// Runs `trunkline ARGUMENTS` and captures its output. A nonzero exit code is not an error.
    pub fn cli<I: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = I>) -> Result<Output, Error> {
        command::run(self.host().name(), self.cli_command(arguments))
    }

    /// Runs `trunkline ARGUMENTS` and returns its trimmed stdout. Fails on a nonzero exit code.
    pub fn ok<I: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = I>) -> Result<String, Error> {
        let output = self.cli(arguments)?;
        if output.success() {
            return Ok(output.stdout.trim_end().to_owned());
        }
        self.process.ensure_not_crashed()?;
        let stderr = output.stderr.trim().replace('\n', "; ");
        Err(Error::Failed {
            command: output.command,
            host: self.host().name().to_owned(),
            status: output.status,
            stderr,
        })
    }

    /// Returns the path of the daemon binary.
    pub fn program(&self) -> &Path {
        self.process.program()
    }

    /// Returns the host that the daemon runs on.
    pub fn host(&self) -> &'h Host {
        self.process.host()
    }

    /// Returns the daemon's PID, or `None` if it is stopped.
    pub fn pid(&self) -> Option<u32> {
        self.process.pid()
    }

    /// Returns the path of the API socket.
    pub fn socket(&self) -> PathBuf {
        socket(&self.directory)
    }

    /// Returns the directory for persistent state.
    pub fn state_dir(&self) -> PathBuf {
        self.state.clone()
    }

    /// Returns the directory for runtime state.
    pub fn run_dir(&self) -> PathBuf {
        self.directory.path().join("run")
    }

    /// Counts the operations in progress, which are the intent files with a nonempty first line.
    ///
    /// # Errors
    /// Fails if the intent directory cannot be read.
    pub fn intents(&self) -> Result<usize, Error> {
        let failed = || Error::io("read the daemon intent log");
        let mut in_progress = 0;
        for file in fs::read_dir(self.run_dir().join("intents")).map_err(failed())? {
            // The daemon may delete the file after it was listed.
            let text = fs::read(file.map_err(failed())?.path()).unwrap_or_default();
            in_progress += usize::from(text.first().is_some_and(|first| *first != b'\n'));
        }
        Ok(in_progress)
    }

    /// Returns the file that receives the daemon's log output.
    pub fn log_path(&self) -> PathBuf {
        self.process.log_path()
    }

    /// Returns the daemon's log output so far.
    pub fn log(&self) -> String {
        self.process.log()
    }
}

impl Drop for TestDaemon<'_> {
    fn drop(&mut self) {
        let _ = self.process.terminate(Signal::KILL);
        self.reaper.kill();
    }
}

fn socket(directory: &TempDir) -> PathBuf {
    directory.path().join("run/trunkline.sock")
}
