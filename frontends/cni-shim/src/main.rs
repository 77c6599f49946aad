//! Entry point of `trunkline-cni`.

#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    trunkline_cni_shim::run()
}
