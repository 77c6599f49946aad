//! Runs the self-checking demos that need ipvlan and 802.1Q.

use crate::demo;

#[test]
fn lan_demo_succeeds() {
    demo::run("lan");
}

#[test]
fn tour_shows_the_trunk_with_docker() {
    let output = demo::run("tour");
    demo::assert_typed(&output, &crate::docs::readme_docker_commands());
}
