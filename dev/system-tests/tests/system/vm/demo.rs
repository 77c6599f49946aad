//! Runs the self-checking demos that need ipvlan and 802.1Q.

use crate::demo;

#[test]
fn lan_demo_replays_the_slides_with_docker() {
    let output = demo::run(&["lan", "--strict"]);
    assert!(output.contains("$ docker run --net=mcv -it --rm busybox ping -c 4 "), "{output}");

    // Only the network tools, whose images we cannot pull, run without Docker.
    assert_eq!(output.matches("$ trunkline run ").count(), 3, "{output}");
    assert!(!output.contains("$ trunkline network create "), "{output}");
}

#[test]
fn lan_demo_continues_without_docker() {
    let output = demo::run(&["lan", "--without-docker=the test says so"]);
    assert!(output.contains("$ trunkline run --net=mcv -it --rm busybox ping -c 4 "), "{output}");
    assert!(!output.contains("$ docker "), "{output}");
}

#[test]
fn tour_shows_the_trunk_with_docker() {
    let output = demo::run(&["tour"]);
    demo::assert_typed(&output, &crate::docs::readme_docker_commands());
}
