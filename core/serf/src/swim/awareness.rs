//! Local health awareness (Lifeguard's local health multiplier).

use std::time::Duration;

/// Local health score in `0..limit`, where 0 is healthy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Awareness {
    score: u32,
    limit: u32,
}

impl Awareness {
    pub(crate) fn new(limit: u32) -> Self {
        Self { score: 0, limit: limit.max(1) }
    }

    /// Adjusts the score. Callers pass -1 for a successful probe and +1 per failed probe, missed nack or refutation.
    pub(crate) fn apply(&mut self, delta: i32) {
        self.score = self.score.saturating_add_signed(delta).min(self.limit - 1);
    }

    pub(crate) fn score(self) -> u32 {
        self.score
    }

    /// Multiplies `interval` by the score plus one, so that a slow local node does not suspect healthy peers.
    pub(crate) fn scale(self, interval: Duration) -> Duration {
        interval * (self.score + 1)
    }
}

#[test]
fn score_is_clamped_and_scales_interval() {
    let mut awareness = Awareness::new(8);
    awareness.apply(-1);
    assert_eq!(awareness.scale(Duration::from_secs(1)), Duration::from_secs(1));
    awareness.apply(3);
    assert_eq!(awareness.scale(Duration::from_secs(1)), Duration::from_secs(4));
    awareness.apply(100);
    assert_eq!(awareness.score(), 7);
    awareness.apply(-1);
    assert_eq!(awareness.score(), 6);
}
