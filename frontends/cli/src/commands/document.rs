//! `trunkline completions` and `trunkline man`, which generate their output from the command definitions.

use std::path::PathBuf;

use clap_complete::Shell;

use crate::commands::help;
use crate::error::Error;
use crate::output;

#[derive(Debug, clap::Args)]
pub(crate) struct CompletionArgs {
    /// Shell to generate the script for
    shell: Shell,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ManArgs {
    /// Output directory, created if it does not exist
    directory: PathBuf,
}

pub(crate) fn completions(args: &CompletionArgs) -> Result<u8, Error> {
    output::text(&script(args.shell))?;
    Ok(0)
}

/// Generates a shell script that calls this binary for completion candidates (see [`crate::args::complete`]).
fn script(shell: Shell) -> String {
    let mut script = Vec::new();
    let shells = clap_complete::env::Shells::builtins();
    let completer = shells.completer(&shell.to_string());
    debug_assert!(completer.is_some(), "{shell} has no completer");

    if let Some(completer) = completer {
        let written = completer.write_registration("COMPLETE", "trunkline", "trunkline", "trunkline", &mut script);
        debug_assert!(written.is_ok(), "{shell}: {written:?}");
    }
    String::from_utf8_lossy(&script).into_owned()
}

pub(crate) fn man(args: &ManArgs) -> Result<u8, Error> {
    let failed = |operation, source| Error::File { operation, path: args.directory.clone(), source };
    std::fs::create_dir_all(&args.directory).map_err(|source| failed("create directory", source))?;
    help::man::write_pages(&args.directory).map_err(|source| failed("write man pages to", source))?;
    Ok(0)
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn every_shell_script_uses_dynamic_completion() {
        for shell in Shell::value_variants() {
            assert!(script(*shell).contains("COMPLETE"), "{shell}");
        }
    }
}
