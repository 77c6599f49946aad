//! Pseudo-terminals for commands that cannot use the caller's terminal.
//!
//! A detached command's output is copied to its log. A foreground command that runs as another user has its I/O relayed
//! to the caller's terminal. With direct access, it could inject input into the caller's shell (TIOCSTI, ioctl_tty(2))
//! or leave a process behind that reads keystrokes.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Gid, Uid, fchown};
use rustix::process::getpgrp;
use rustix::pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{
    OptionalActions, Termios, Winsize, isatty, tcgetattr, tcgetpgrp, tcgetwinsize, tcsetattr, tcsetwinsize,
};

/// Window size used when there is no real terminal to copy it from.
const DEFAULT_SIZE: Winsize = Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };

/// Maximum amount of output relayed per read.
const CHUNK_BYTES: usize = 4 * 1024;

/// The master side of a pseudo-terminal.
#[derive(Debug)]
pub(crate) struct Terminal {
    master: OwnedFd,
    output: File,
    closed: bool,
    keyboard: Option<Keyboard>,
}

/// Input from the caller's terminal, which stays in raw mode until this value is dropped.
#[derive(Debug)]
struct Keyboard {
    /// The terminal settings to restore on drop.
    saved_settings: Termios,
    /// Input that has not yet been written to the pseudo-terminal.
    pending: Vec<u8>,
    closed: bool,
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        // Ignore errors, because the terminal may have been closed.
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &self.saved_settings);
    }
}

/// Duplicates a standard stream that is a terminal. Returns `None` if there is none.
pub(crate) fn current() -> Option<OwnedFd> {
    let input = io::stdin();
    let output = io::stdout();
    let error = io::stderr();
    let all = [output.as_fd(), error.as_fd(), input.as_fd()];
    all.into_iter().find(|stream| isatty(stream)).and_then(|stream| stream.try_clone_to_owned().ok())
}

impl Terminal {
    /// Opens a pseudo-terminal whose output is copied to `output`. Also returns the slave side, owned by `user` if
    /// given.
    pub(crate) fn open(output: File, user: Option<u32>) -> io::Result<(Self, OwnedFd)> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = openpt(flags)?;
        grantpt(&master)?;
        unlockpt(&master)?;

        let slave = ioctl_tiocgptpeer(&master, flags)?;
        if let Some(user) = user {
            // The user must own the terminal to open paths such as /dev/stdout.
            fchown(&slave, Some(Uid::from_raw(user)), None::<Gid>)?;
        }

        tcsetwinsize(&master, DEFAULT_SIZE)?;
        rustix::io::ioctl_fionbio(&master, true)?;
        Ok((Self { master, output, closed: false, keyboard: None }, slave))
    }

    /// Opens a pseudo-terminal that relays to the `current` terminal. Input is relayed only if this process is in the
    /// foreground.
    pub(crate) fn proxy(current: OwnedFd, user: Option<u32>) -> io::Result<(Self, OwnedFd)> {
        let (mut terminal, slave) = Self::open(File::from(current), user)?;
        terminal.resize();

        let input = io::stdin();
        // A background job would be stopped by SIGTTOU if it changed the terminal settings.
        if isatty(&input) && tcgetpgrp(&input).is_ok_and(|group| group == getpgrp()) {
            let saved_settings = tcgetattr(&input)?;
            tcsetattr(&slave, OptionalActions::Now, &saved_settings)?;
            let mut raw = saved_settings.clone();
            raw.make_raw();
            tcsetattr(&input, OptionalActions::Now, &raw)?;
            terminal.keyboard = Some(Keyboard { saved_settings, pending: Vec::new(), closed: false });
        }
        Ok((terminal, slave))
    }

    /// Copies the window size from the output terminal to the pseudo-terminal.
    pub(crate) fn resize(&self) {
        if let Ok(size) = tcgetwinsize(&self.output) {
            let _ = tcsetwinsize(&self.master, size);
        }
    }

    /// Relays one chunk of available data in each direction. Returns `false` if there was no output.
    ///
    /// Handling one chunk at a time prevents a command with heavy output from starving signals and keyboard input.
    pub(crate) fn relay(&mut self) -> bool {
        if let Some(keyboard) = &mut self.keyboard {
            keyboard.forward_to(&self.master);
        }

        let mut buffer = [0u8; CHUNK_BYTES];
        match rustix::io::read(&self.master, &mut buffer) {
            Ok(count) if count > 0 => {
                // A full disk must not stop the command.
                let _ = self.output.write_all(&buffer[..count]);
                true
            }
            Err(rustix::io::Errno::INTR) => true,
            Err(rustix::io::Errno::AGAIN) => false,
            // EIO means that the slave side has been closed (pty(7)).
            _ => {
                self.closed = true;
                false
            }
        }
    }

    /// Relays the output left after the command exits, up to 64 KiB.
    ///
    /// The limit is needed because a surviving child process could write indefinitely. It exceeds the kernel's buffers
    /// (8 KiB in drivers/tty/pty.c, plus 4 KiB in the line discipline).
    pub(crate) fn drain_output(&mut self) {
        for _ in 0..64 * 1024 / CHUNK_BYTES {
            if !self.relay() {
                break;
            }
        }
    }

    /// Returns the descriptors and events to poll before relaying more data.
    pub(crate) fn events<'a>(&'a self, input: BorrowedFd<'a>) -> Vec<PollFd<'a>> {
        if self.closed {
            return Vec::new();
        }

        let full = self.keyboard.as_ref().is_some_and(|keyboard| !keyboard.pending.is_empty());
        let interest = if full { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
        let mut events = vec![PollFd::new(&self.master, interest)];
        if self.keyboard.as_ref().is_some_and(|keyboard| !full && !keyboard.closed) {
            events.push(PollFd::from_borrowed_fd(input, PollFlags::IN));
        }
        events
    }
}

impl Keyboard {
    fn forward_to(&mut self, master: &OwnedFd) {
        if self.pending.is_empty() && !self.closed && is_readable(io::stdin().as_fd()) {
            let mut keys = [0u8; 1024];
            match rustix::io::read(io::stdin(), &mut keys) {
                Ok(0) | Err(rustix::io::Errno::IO) => self.closed = true,
                Ok(count) => self.pending.extend(&keys[..count]),
                Err(_) => {}
            }
        }

        if !self.pending.is_empty()
            && let Ok(taken) = rustix::io::write(master, &self.pending)
        {
            self.pending.drain(..taken);
        }
    }
}

fn is_readable(stream: BorrowedFd<'_>) -> bool {
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut [PollFd::from_borrowed_fd(stream, PollFlags::IN)], Some(&now)).is_ok_and(|ready| ready > 0)
}
