//! Receives signals through signalfd(2).

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd};

use rustix::process::Signal;

use crate::error::Error;

/// The signals forwarded to the command, plus SIGWINCH for terminal resizes.
const HANDLED_SIGNALS: [Signal; 5] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::WINCH];

/// Size of `struct signalfd_siginfo`, followed by the byte ranges of `ssi_signo` and `ssi_code` (signalfd(2)).
const SIGINFO_BYTES: usize = 128;
const SIGNO: std::ops::Range<usize> = 0..4;
const CODE: std::ops::Range<usize> = 8..12;

/// A signalfd that receives the signals in `HANDLED_SIGNALS`.
#[derive(Debug)]
pub(crate) struct Signals(OwnedFd);

impl Signals {
    /// Blocks the handled signals and opens a signalfd for them. Must be called before any thread is spawned.
    pub(crate) fn new() -> io::Result<Self> {
        let mut set = MaybeUninit::uninit();
        // SAFETY: `sigemptyset` initializes the set before it is used, and `pthread_sigmask` accepts null for the old
        // mask.
        let set = unsafe {
            libc::sigemptyset(set.as_mut_ptr());
            for signal in HANDLED_SIGNALS {
                libc::sigaddset(set.as_mut_ptr(), signal.as_raw());
            }
            libc::pthread_sigmask(libc::SIG_BLOCK, set.as_ptr(), std::ptr::null_mut());
            set.assume_init()
        };

        // SAFETY: the set is initialized; -1 asks for a new descriptor.
        let fd = unsafe { libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: `signalfd` returned a new descriptor that has no other owner.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    /// Returns the next pending signal and whether a process sent it. Other signals come from the terminal, which
    /// delivers them to the entire foreground process group.
    pub(crate) fn next(&self) -> Option<(Signal, bool)> {
        let mut record = [0u8; SIGINFO_BYTES];
        if rustix::io::read(&self.0, &mut record).ok()? != SIGINFO_BYTES {
            return None;
        }

        let number = |range: std::ops::Range<usize>| record[range].try_into().map(i32::from_ne_bytes).ok();
        let signal = Signal::from_named_raw(number(SIGNO)?)?;
        // Codes for user-sent signals (SI_USER, SI_QUEUE, SI_TKILL) are at most zero; SI_KERNEL is positive
        // (sigaction(2)).
        Some((signal, number(CODE)? <= 0))
    }

    /// Fails if the process has been asked to stop since the last call.
    pub(crate) fn check(&self) -> Result<(), Error> {
        while let Some((signal, _)) = self.next() {
            if signal != Signal::WINCH {
                return Err(Error::Interrupted { signal: signal.as_raw() });
            }
        }
        Ok(())
    }

    /// Returns a descriptor that is readable while a signal is pending.
    pub(crate) fn descriptor(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Unblocks all signals. A child needs this because it inherits its parent's signal mask, even across execve(2).
pub(crate) fn unblock() {
    let mut set = MaybeUninit::uninit();
    // SAFETY: sigemptyset initializes the set, pthread_sigmask reads it.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_SETMASK, set.as_ptr(), std::ptr::null_mut());
    }
}
