//! Runs processes in a test host's namespaces.

use std::ffi::CString;
use std::os::fd::{AsFd, BorrowedFd, RawFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{Sender, channel};
use std::{fmt, io, thread};

use rustix::io::Errno;
use rustix::process::{Signal, chdir, getppid, set_parent_process_death_signal};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use crate::mounts::Mounts;
use crate::namespace::Sandbox;
use crate::{Error, wait};

/// The exit status and captured output of a process.
#[derive(Debug, Clone)]
pub struct Output {
    /// The command with its arguments.
    pub command: String,
    /// The exit status.
    pub status: ExitStatus,
    /// Standard output, with invalid UTF-8 replaced.
    pub stdout: String,
    /// Standard error, with invalid UTF-8 replaced.
    pub stderr: String,
}

impl Output {
    /// Returns whether the process exited with code 0.
    pub fn success(&self) -> bool {
        self.status.success()
    }

    /// Returns the exit code, or `None` if a signal terminated the process.
    pub fn code(&self) -> Option<i32> {
        self.status.code()
    }

    /// Returns the lines of standard error, with each `hint:` line appended to the message that it follows.
    pub fn messages(&self) -> Vec<String> {
        self.stderr.replace("\nhint: ", "; hint: ").lines().map(str::to_owned).collect()
    }
}

impl fmt::Display for Output {
    /// Formats the command, its output and its status for assertion messages.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "$ {}\n{}{}({})", self.command, self.stdout, self.stderr, self.status)
    }
}

/// Configures `command` to start in the given network and mount namespaces, and to see `hostname`.
pub(crate) fn set_namespaces(command: &mut Command, namespace: &Sandbox, mounts: &Mounts, hostname: String) {
    let network: RawFd = namespace.raw_fd();
    let mounts: RawFd = mounts.raw_fd();
    // Entering a mount namespace resets the working directory (setns(2)), so restore it afterward.
    let directory = std::env::current_dir().ok().and_then(|path| CString::new(path.into_os_string().into_vec()).ok());
    let enter = move || {
        for (fd, kind) in [(network, LinkNameSpaceType::Network), (mounts, LinkNameSpaceType::Mount)] {
            // SAFETY: the namespaces' descriptors are open in the child: they are closed on exec only, and the
            // command is started while the host lives (`spawn` borrows it).
            let file = unsafe { BorrowedFd::borrow_raw(fd) };
            move_into_link_name_space(file.as_fd(), Some(kind))?;
        }
        // SAFETY: no descriptor table is unshared.
        unsafe { unshare_unsafe(UnshareFlags::NEWUTS) }?;
        rustix::system::sethostname(hostname.as_bytes())?;
        if let Some(directory) = &directory {
            chdir(directory.as_c_str())?;
        }
        Ok(())
    };
    // SAFETY: the closure allocates nothing and makes system calls only.
    unsafe { command.pre_exec(enter) };
}

/// Spawns a child that is killed when this process exits.
///
/// The kernel sends the parent-death signal when the spawning *thread* exits (prctl(2), PR_SET_PDEATHSIG), so all
/// children are spawned from one thread that never exits.
pub(crate) fn spawn(mut command: Command) -> io::Result<Child> {
    type Job = (Command, Sender<io::Result<Child>>);
    static SPAWNER: OnceLock<Sender<Job>> = OnceLock::new();
    let parent = rustix::process::getpid();
    let set_death_signal = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have exited before the death signal was set.
        if getppid() == Some(parent) { Ok(()) } else { Err(io::Error::from(Errno::SRCH)) }
    };
    // SAFETY: the closure makes system calls only.
    unsafe { command.pre_exec(set_death_signal) };
    let spawner = SPAWNER.get_or_init(|| {
        let (sender, jobs) = channel::<Job>();
        thread::spawn(move || {
            for (mut command, reply) in jobs {
                let _ = reply.send(command.spawn());
            }
        });
        sender
    });
    let (sender, reply) = channel();
    let gone = || io::Error::other("the process spawner thread has exited");
    spawner.send((command, sender)).map_err(|_| gone())?;
    reply.recv().map_err(|_| gone())?
}

/// Runs a command to completion with empty stdin and captures its output.
pub(crate) fn run(host: &str, mut command: Command) -> Result<Output, Error> {
    let command_line = command_line(&command);
    let program = command.get_program().to_string_lossy().into_owned();
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let failed = |source| Error::Program { program, host: host.to_owned(), source };
    let output = command.output().map_err(failed)?;
    let output = Output {
        command: command_line,
        status: output.status,
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    };
    wait::report(&output);
    Ok(output)
}

/// Formats a command as a shell command line.
pub(crate) fn command_line(command: &Command) -> String {
    let program = command.get_program().to_string_lossy();
    let name = program.rsplit('/').next().unwrap_or_default().to_owned();
    std::iter::once(name)
        .chain(command.get_args().map(|word| quoted(&word.to_string_lossy())))
        .collect::<Vec<_>>()
        .join(" ")
}

fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_=.,:/@%+".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}
