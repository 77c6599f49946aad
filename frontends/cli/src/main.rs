//! The `trunkline` binary, which contains the daemon, the DNS server and the CLI.
//!
//! [`command`] defines the subcommands, each of which has its own module. Most are thin API clients. [`run`] also
//! spawns the sandbox process itself, so that sandboxes survive a daemon restart.

mod address;
mod bug_report;
mod capture;
mod check;
mod clock;
mod cluster;
mod command;
mod complete;
mod daemon;
mod dns;
mod document;
mod endpoint;
mod endpoint_args;
mod error;
mod events;
mod exec;
mod explain;
mod expose;
mod filter;
mod fit;
mod gc;
mod help;
mod host;
mod install;
mod listing;
mod logs;
mod network;
mod options;
mod output;
mod parent;
mod peers;
mod plugin;
mod policy;
mod process;
mod prompt;
mod ps;
#[cfg(test)]
mod reference;
mod rm;
mod run;
mod session;
mod setup;
mod stats;
mod status;
mod stop;
mod store;
mod style;
mod template;
mod version;
mod web;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};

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
    clap_complete::CompleteEnv::with_factory(command::Cli::command).complete();

    let cli = command::Cli::from_arg_matches(&help::parse()).unwrap_or_else(|error| error.exit());
    let exit_code = cli.exit_code_mapper();
    match command::dispatch(cli) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            if let Some(line) = error.line() {
                output::print_error(&line);
            }
            ExitCode::from(exit_code(&error))
        }
    }
}
