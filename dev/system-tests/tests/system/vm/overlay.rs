//! Tests an overlay on a distribution's kernel.

use crate::enforcement::lab::Lab;

// Before Linux 5.18, nothing marks the link-local addresses that the kernel has generated.
#[test]
fn new_overlay_passes_the_check() {
    Lab::run_standalone("", |lab| {
        let _web = lab.container(0, "web", (9, 10));
        let report = lab.cli(0, "check");
        assert!(report.success(), "{report}");
        assert!(!report.stdout.contains("configuration_drift"), "{report}");
    });
}
