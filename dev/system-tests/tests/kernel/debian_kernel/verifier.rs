//! Tests how much of the verifier's budget the port filter uses.

use std::fs;

use kernel::PortFilter;
use kernel::raw::PortFilterProgram;

/// The kernel rejects a program once its verifier has processed this many instructions (`BPF_COMPLEXITY_LIMIT_INSNS`).
const LIMIT: u32 = 1_000_000;

/// Returns how many instructions the verifier processed for a program that this process has open. Needs Linux 5.16.
fn verified_instructions(program: u32) -> u32 {
    for entry in fs::read_dir("/proc/self/fdinfo").unwrap() {
        // Another thread may have closed the descriptor in the meantime.
        let Ok(info) = fs::read_to_string(entry.unwrap().path()) else { continue };
        let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u32>().ok());
        if field("prog_id:") == Some(program) {
            return field("verified_insns:").expect("the kernel does not report the verifier's work");
        }
    }
    panic!("no descriptor refers to program {program}");
}

// The same object can take several times as many steps on the next kernel, which users may have before we test it.
#[test]
fn program_leaves_most_of_the_verifiers_budget_unused() {
    let program = PortFilterProgram::load().unwrap();
    let processed = verified_instructions(program.id());
    assert!(processed < LIMIT / 5, "the verifier processed {processed} instructions, of at most {LIMIT}");
}
