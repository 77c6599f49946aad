//! Checks that every finding code is expected by a test.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// The tests of the code that handles findings in general, which use arbitrary codes as examples.
const GENERIC: [&str; 5] = [
    "core/model",
    "core/topology",
    "engine/src/managers/board",
    "frontends/cli/src",
    "frontends/daemon/src/routes/public.rs",
];

/// Appends the test code below `path`, without its comments.
fn read_tests(root: &Path, path: &Path, code: &mut String) {
    let relative = path.strip_prefix(root).unwrap();
    let is_foreign = ["target", ".git", "node_modules"].iter().any(|name| path.ends_with(name));
    if is_foreign || GENERIC.iter().any(|generic| relative == Path::new(generic)) {
        return;
    }

    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            read_tests(root, &entry.unwrap().path(), code);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let text = fs::read_to_string(path).unwrap();
        let is_test_file = relative.iter().any(|part| part == "tests" || part == "tests.rs");
        let tests = text.lines().skip_while(|line| !is_test_file && !line.ends_with("mod tests {"));
        for line in tests.filter(|line| !line.trim_start().starts_with("//")) {
            code.push_str(line);
            code.push('\n');
        }
    }
}

#[test]
fn every_finding_code_has_a_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().unwrap();
    let mut tests = String::new();
    read_tests(&root, &root, &mut tests);
    let words: BTreeSet<&str> = tests.split(|c: char| !c.is_alphanumeric() && c != '_').collect();

    let declarations = fs::read_to_string(root.join("core/model/src/code/finding.rs")).unwrap();
    let codes: Vec<(&str, &str)> =
        declarations.lines().filter_map(|line| line.trim().strip_suffix("\",")?.split_once(" = \"")).collect();
    assert!(codes.contains(&("ParentDown", "parent_down")), "{codes:?}");

    let untested: Vec<_> = codes.iter().filter(|(name, code)| !words.contains(name) && !words.contains(code)).collect();
    assert!(untested.is_empty(), "no test expects these codes: {untested:?}");
}
