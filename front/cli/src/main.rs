//! `trunkline`: real networks for containers and plain processes.
//!
//! One binary: the daemon, and the commands that talk to it. [`command`] is the table of commands;
//! each has a file of its own. [`run`] is more than a front end: it makes the process whose namespace
//! the daemon then attaches, so that processes outlive the daemon.

mod check;
mod clock;
mod command;
mod complete;
mod daemon;
mod dns;
mod document;
mod endpoint;
mod error;
mod events;
mod exec;
mod filter;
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
mod process;
mod ps;
#[cfg(test)]
mod reference;
mod rm;
mod run;
mod session;
mod status;
mod stop;
mod store;
mod template;
mod version;

use clap::{CommandFactory, FromArgMatches};
use std::process::ExitCode;

fn main() -> ExitCode {
    // Before the command line is looked at: the processes of `run` that are copies of this program.
    if let Some(code) = run::role() {
        return code;
    }
    // A shell that asks what may come next.
    clap_complete::CompleteEnv::with_factory(command::Cli::command).complete();
    let cli = command::Cli::from_arg_matches(&help::command().get_matches()).unwrap_or_else(|error| error.exit());
    let failure = cli.failure();
    match command::dispatch(cli) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            if let Some(line) = error.line() {
                output::complain(&line);
            }
            ExitCode::from(failure(&error))
        }
    }
}
