//! `trunkline daemon`.

use crate::error::Error;
use ::daemon::{Config, Flags};
use std::path::Path;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    flags: Flags,
}

/// Runs the daemon until it receives a shutdown signal.
pub(crate) fn run(args: &Args, socket: Option<&Path>) -> Result<u8, Error> {
    let config = Config::load(&args.flags, socket, |name| std::env::var(name).ok());
    let outcome = config.and_then(|config| ::daemon::run(&config));
    if let Err(error) = &outcome {
        ::daemon::serve_startup_error(&error.to_string());
    }
    outcome?;
    Ok(0)
}
