//! A fault at every kernel and store step of every operation, on the real kernel: macvlan on a card.

use crate::fixtures::rig::faults::everywhere;
use crate::fixtures::rig::real;

#[test]
fn nothing_is_lost_and_nothing_is_left() {
    everywhere(|| real::world("eth0"));
}
