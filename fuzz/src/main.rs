//! libFuzzer's program for the target that `TRUNKLINE_FUZZ_TARGET` names: `cargo xtask fuzz` builds and starts it. Its
//! arguments are libFuzzer's. It writes the target's words to the file that `TRUNKLINE_FUZZ_WORDS` names, for `-dict`.

#![no_main]
#![allow(clippy::panic, reason = "libFuzzer reports what a program panics with")]

use libfuzzer_sys::fuzz_target;
use std::sync::OnceLock;
use trunkline_fuzz::targets::{self, Target};

static TARGET: OnceLock<&'static Target> = OnceLock::new();

/// The target, once its words are written.
fn begin() -> &'static Target {
    let name = std::env::var("TRUNKLINE_FUZZ_TARGET").unwrap_or_default();
    let target = targets::named(&name).unwrap_or_else(|| panic!("unknown fuzz target {name:?}"));
    if let Some(path) = std::env::var_os("TRUNKLINE_FUZZ_WORDS") {
        let escaped = |word: &&[u8]| word.iter().map(|byte| format!("\\x{byte:02x}")).collect::<String>();
        let lines: String = target.words.iter().map(|word| format!("\"{}\"\n", escaped(word))).collect();
        std::fs::write(&path, lines).unwrap_or_else(|error| panic!("failed to write {}: {error}", path.display()));
    }
    target
}

fuzz_target!(
    init: {
        TARGET.get_or_init(begin);
    },
    |input: &[u8]| {
        if let Some(target) = TARGET.get() {
            (target.run)(input);
        }
    }
);
