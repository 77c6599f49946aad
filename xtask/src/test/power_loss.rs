//! Runs a test that cuts the power of its own virtual machine.

use std::path::Path;

use super::output::SuiteLog;
use crate::error::Error;
use crate::scratch::ScratchDir;
use crate::vm::{Job, KERNELS, boot_and_run};
use crate::{cargo, lab};

/// More boots than the test needs. Reaching the limit means that something else is crashing the machine.
const MAX_BOOTS: usize = 40;

const BOOT_TIMEOUT_SECONDS: u64 = 900;

/// Boots a machine with the same state directory until the test exits. Returns whether the test passed.
pub(super) fn run(binary: &Path, name: &str, env: &[(String, String)], log: &SuiteLog) -> Result<bool, Error> {
    let state = ScratchDir::new()?;
    let command = lab::wrap(vec![binary.display().to_string(), "--exact".to_owned(), name.to_owned()])?;
    let job = Job {
        rw: vec![state.path().to_owned()],
        // The test refuses to run without this kernel parameter, which cannot be set by accident on a real machine.
        append: format!("trunkline.power_loss={}", state.path().display()),
        env: env.to_vec(),
        timeout: Some(BOOT_TIMEOUT_SECONDS),
        ..Job::new(KERNELS[0], cargo::root(), command)
    };
    let mut boots = 1;
    loop {
        match boot_and_run(&job, log.vm_output()) {
            Err(Error::Died { .. }) if boots < MAX_BOOTS => boots += 1,
            result => return result.map(|code| code == 0),
        }
    }
}
