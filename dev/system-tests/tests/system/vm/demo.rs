//! Runs the self-checking demos that need ipvlan and 802.1Q.

use crate::demo;

#[test]
fn lan_demo_succeeds() {
    demo::run("lan");
}

#[test]
fn tour_shows_the_trunk() {
    let output = demo::run("tour");
    assert!(output.contains("ok: a host beyond the router answers"), "{output}");
}
