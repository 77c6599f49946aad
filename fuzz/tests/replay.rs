//! Every target on its corpus.

#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use trunkline_fuzz::targets::ALL;

fn entries(directory: &Path) -> Vec<PathBuf> {
    let read = fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    read.map(|entry| entry.unwrap().path()).collect()
}

fn corpus() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus")
}

#[test]
fn every_corpus_input_is_survived() {
    for target in ALL {
        let inputs = entries(&corpus().join(target.name));
        assert!(!inputs.is_empty(), "{} has no corpus", target.name);
        for path in inputs {
            let input = fs::read(&path).unwrap();
            assert!(input.len() <= 4096, "{} exceeds 4096 bytes", path.display());
            let survived = std::panic::catch_unwind(|| (target.run)(&input));
            assert!(survived.is_ok(), "{}", path.display());
        }
    }
}

/// Whoever renames a target renames its corpus, by which `cargo xtask fuzz` knows it.
#[test]
fn every_corpus_has_its_target() {
    let name = |path: PathBuf| path.file_name().unwrap().to_string_lossy().into_owned();
    let found: BTreeSet<_> = entries(&corpus()).into_iter().map(name).collect();
    assert_eq!(found, ALL.iter().map(|target| target.name.to_owned()).collect());
}

/// It answers VERSION by itself, so that it needs no daemon for it.
#[test]
fn the_relay_knows_the_versions_that_the_daemon_speaks() {
    assert_eq!(relay::configuration::VERSIONS, cni::Version::ALL.map(cni::Version::word));
    assert_eq!(relay::configuration::NEWEST, cni::Version::NEWEST.word());
}
