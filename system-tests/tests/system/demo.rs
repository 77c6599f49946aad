//! Runs the self-checking demo behind `cargo xtask demo overlay`.

use std::process::Command;

#[test]
fn overlay_demo_succeeds() {
    let output = Command::new(crate::fixtures::bin_dir().join("trunkline-demo")).arg("overlay").output();
    let output = output.unwrap_or_else(|error| panic!("{error}"));
    assert!(output.status.success(), "{}\n{}", text(&output.stdout), text(&output.stderr));
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
