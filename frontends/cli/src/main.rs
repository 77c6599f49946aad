//! The `trunkline` binary, which contains the daemon, the DNS server and the CLI.
//!
//! [`commands`] has a module for each subcommand. Most are thin API clients, which reach the daemon through a
//! [`session`], and share [`args`] and [`output`]. [`run`] also spawns the sandbox process itself, so that sandboxes
//! survive a daemon restart.

mod args;
mod commands;
mod docker;
mod error;
mod output;
mod process;
mod session;
mod text;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};

use crate::commands::{help, run};

/// Keeps a statically linked glibc from loading the host's NSS modules, which are built for another glibc and crash it.
fn use_builtin_resolver() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    {
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const libc::c_char, services: *const libc::c_char) -> libc::c_int;
        }
        // SAFETY: the declaration matches <nss.h>, both strings are static, and no other thread exists yet.
        unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    }
}

fn main() -> ExitCode {
    use_builtin_resolver();

    // `run` re-executes this binary for its child processes, which bypass normal argument parsing.
    if let Some(code) = run::role() {
        return code;
    }

    // If the shell is requesting completions, this prints them and exits.
    clap_complete::CompleteEnv::with_factory(commands::Cli::command).complete();

    let cli = commands::Cli::from_arg_matches(&help::parse()).unwrap_or_else(|error| error.exit());
    let exit_code = cli.exit_code_mapper();
    match commands::dispatch(cli) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            if let Some(line) = error.line() {
                output::print_error(&line);
            }
            ExitCode::from(exit_code(&error))
        }
    }
}
