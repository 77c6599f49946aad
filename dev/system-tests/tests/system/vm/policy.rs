//! Tests network policies and the port filter on a distribution's kernel.

use crate::enforcement::lab::Lab;
use crate::enforcement::lifecycle::assert_rules_are_stateful;
use crate::enforcement::offload;

#[test]
fn connections_last_as_long_as_their_rule() {
    // Only the kernel matters here. On a busy machine, an emulated CPU cannot meet the deadlines of etcd's leases.
    Lab::run_standalone("--internal", |lab| assert_rules_are_stateful(lab, 0));
}

#[test]
fn checksum_filter_keeps_sctp_batches_intact() {
    offload::assert_sctp_batches_arrive();
}
