//! Replays the requests that system tests have recorded, and compares each whole report with its snapshot.
//!
//! After a change to the wording, accept the new snapshots with `INSTA_UPDATE=always`. After a change to the queries,
//! renew the recordings with `cargo xtask record`. See `dev/system-tests/README.md`.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
#![expect(clippy::disallowed_methods, reason = "the recordings are files")]

mod recording;
mod replay;
mod snapshot;
mod variations;
mod vary;

use std::collections::BTreeSet;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};

use recording::Recording;

/// The most bytes that the recordings and their snapshots may have.
const MAX_SIZE: u64 = 2_000_000;

#[test]
fn reports_match_their_snapshots() {
    let check = |recording: &Recording| {
        let report = recording.replay();
        // Only a system test can tell that another result is right, so accepting a snapshot must not be enough.
        let live = &recording.report;
        assert_eq!(
            (report.verdict, report.cause),
            (live.verdict, live.cause),
            "{}: {}",
            recording.name,
            report.summary
        );

        let path = recording::directory().join(&recording.name);
        snapshot::assert(&path, &recording.request, &recording.inventory, &report);
    };

    // One run names all the recordings that a change affects.
    let mut failed = Recording::all();
    failed.retain(|recording| catch_unwind(AssertUnwindSafe(|| check(recording))).is_err());
    let names: Vec<&str> = failed.iter().map(|recording| recording.name.as_str()).collect();
    assert!(names.is_empty(), "these recordings fail: {names:#?}");
}

#[test]
fn variations_match_their_snapshots() {
    for (name, cause, vary) in variations::ALL {
        let recording = vary();
        let report = recording.replay();
        assert!(report.steps.iter().any(|step| step.cause == Some(*cause)), "{name}: {report:#?}");

        let path = recording::directory().with_file_name("variations").join(name);
        snapshot::assert(&path, &recording.request, &recording.inventory, &report);
    }
}

#[test]
fn every_cause_is_expected() {
    let recorded = Recording::all().into_iter().flat_map(|recording| recording.replay().steps);
    let varied = variations::ALL.iter().map(|(_, cause, _)| *cause);
    let expected = recorded.filter_map(|step| step.cause).chain(varied);
    let expected: BTreeSet<String> = expected.map(|cause| format!("{cause:?}")).collect();

    let declarations =
        include_str!("../../src/report/cause.rs").lines().filter_map(|line| line.trim().strip_suffix(','));
    let mut causes: Vec<&str> = declarations.filter(|name| name.chars().all(char::is_alphabetic)).collect();
    // Only a newer version gives this one.
    assert_eq!(causes.pop(), Some("Unknown"));
    causes.retain(|cause| !expected.contains(*cause));
    assert!(causes.is_empty(), "no recording or variation has these causes: {causes:?}");
}

#[test]
fn recordings_are_small_and_each_snapshot_has_one() {
    let files = recording::files();
    let size: u64 = files.iter().map(|path| fs::metadata(path).unwrap().len()).sum();
    assert!(size <= MAX_SIZE, "the recordings have {size} bytes; hint: remove those that repeat another's advice");
    for path in files.iter().filter(|path| path.extension().is_some_and(|it| it == "snap")) {
        assert!(path.with_extension("jsonl").exists(), "{} has no recording", path.display());
    }
}

#[test]
#[should_panic(expected = r#"{"Route":{"flow":{"destination":"10.7.0."#)]
fn unrecorded_query_is_named() {
    let mut recording = Recording::load(variations::ISOLATED_HOST);
    recording.calls.retain(|(call, _)| call.pointer("/2/In/1/Route").is_none());
    recording.replay();
}
