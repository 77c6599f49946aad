//! Ends everything that a run of tests, a demo or a benchmark has started, however that run ends.
//!
//! A run starts daemons, containers and whole machines as root. They have their own sessions, so neither Ctrl-C nor a
//! closed terminal reaches them, and the user's xtask has no permission to kill them. Each run therefore gets a second
//! xtask process as its parent, with the same privileges. This supervisor inherits the run's orphans, and kills them
//! once the run's command or the first xtask has exited.

mod leftovers;
mod processes;

use std::io::{self, PipeReader, Read};
use std::os::fd::OwnedFd;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use leftovers::RunDirectory;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, PidfdFlags, Signal, getpid, pidfd_open, pidfd_send_signal, set_child_subreaper};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use crate::error::Error;
use crate::process;

/// How long an interrupted command has to restore the terminal and exit, before it is killed.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The arguments of `xtask supervise`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// End the run when this process exits
    #[arg(long, value_name = "PID", value_parser = clap::value_parser!(i32).range(1..))]
    owner: i32,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// Builds a command that runs the program and arguments in `words` under a supervisor.
pub(crate) fn command(words: &[String]) -> Command {
    let mut command = process::command(process::own_program());
    command.arg("supervise").arg(format!("--owner={}", std::process::id())).arg("--").args(words);
    command
}

/// Passes SIGTERM on to this process's commands before it exits. Unlike the signals from a terminal, SIGTERM usually
/// reaches only one process, so a compiler would keep running.
pub(crate) fn forward_termination() -> io::Result<()> {
    let mut termination = catch_signals(&[SIGTERM])?;
    thread::spawn(move || {
        if termination.read_exact(&mut [0]).is_ok() {
            processes::signal_descendants(Signal::TERM);
            std::process::exit(128 + SIGTERM);
        }
    });
    Ok(())
}

/// Runs the command, removes all that it leaves behind, and returns its exit code.
pub(crate) fn run(args: &Args) -> Result<u8, Error> {
    let directory = RunDirectory::new()?;
    let mut command = process::command(&args.command[0]);
    command.args(&args.command[1..]).envs(directory.env());

    let result = supervise(&mut command, args.owner).map_err(process::start_error(&command));
    processes::kill_descendants()?;
    result
}

/// Runs `command` until it exits, and interrupts it on a signal or when the process `owner` exits.
fn supervise(command: &mut Command, owner: i32) -> io::Result<u8> {
    let owner = Pid::from_raw(owner).ok_or(io::ErrorKind::InvalidInput)?;
    let owner = pidfd_open(owner, PidfdFlags::empty())?;
    let signals = catch_signals(&[SIGHUP, SIGINT, SIGQUIT, SIGTERM])?;
    set_child_subreaper(Some(getpid()))?;

    let child = Pid::from_child(&command.spawn()?);
    let child_handle = pidfd_open(child, PidfdFlags::empty())?;
    thread::spawn(move || stop_when_interrupted(&child_handle, &owner, &signals));
    processes::reap_until_exit(child).map(process::exit_code)
}

/// Waits for the exit of `owner` or for a signal, and then stops `child`. Both processes are given as pidfds.
fn stop_when_interrupted(child: &OwnedFd, owner: &OwnedFd, signals: &PipeReader) -> io::Result<()> {
    let mut events = [PollFd::new(owner, PollFlags::IN), PollFd::new(signals, PollFlags::IN)];
    retry_on_intr(|| poll(&mut events, None))?;

    pidfd_send_signal(child, Signal::TERM)?;
    thread::sleep(GRACE_PERIOD);
    Ok(pidfd_send_signal(child, Signal::KILL)?)
}

/// Returns a pipe that becomes readable on any of `signals`, which then no longer end this process.
///
/// A terminal's signal that is already ignored stays so, or else closing the terminal would end a run under `nohup`.
fn catch_signals(signals: &[i32]) -> io::Result<PipeReader> {
    let status = fs::read_to_string("/proc/self/status")?;
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap_or("0");
    let ignored = u64::from_str_radix(ignored.trim(), 16).map_err(io::Error::other)?;

    let (reader, writer) = io::pipe()?;
    for &signal in signals {
        if signal == SIGTERM || ignored & (1 << (signal - 1)) == 0 {
            signal_hook::low_level::pipe::register(signal, writer.try_clone()?)?;
        }
    }
    Ok(reader)
}
