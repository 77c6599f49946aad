//! The counters of one interface, and their rates.

use std::iter::Sum;
use std::ops::Add;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The counters for one direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Flow {
    /// Bytes, including Ethernet headers.
    pub bytes: u64,
    /// Packets. With segmentation offload, one packet can stand for several frames.
    pub packets: u64,
    /// Packets that the interface discarded. Packets that a firewall or a queuing discipline drops are not included.
    pub drops: u64,
    /// Packets that were malformed or could not be sent.
    pub errors: u64,
}

impl Flow {
    fn zip(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            bytes: combine(self.bytes, other.bytes),
            packets: combine(self.packets, other.packets),
            drops: combine(self.drops, other.drops),
            errors: combine(self.errors, other.errors),
        }
    }

    fn per_second(self, elapsed: Duration) -> FlowRate {
        let rate = |count: u64| count as f64 / elapsed.as_secs_f64();
        FlowRate {
            bytes: rate(self.bytes),
            packets: rate(self.packets),
            drops: rate(self.drops),
            errors: rate(self.errors),
        }
    }
}

/// The counters of an interface (`struct rtnl_link_stats64` in linux/if_link.h).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Counters {
    /// Received traffic.
    pub rx: Flow,
    /// Transmitted traffic.
    pub tx: Flow,
}

impl Counters {
    /// Swaps the directions, which converts between the two ends of a veth pair.
    pub fn reversed(self) -> Self {
        Self { rx: self.tx, tx: self.rx }
    }

    /// Subtracts each counter, stopping at zero.
    pub fn saturating_sub(self, other: Self) -> Self {
        Self { rx: self.rx.zip(other.rx, u64::saturating_sub), tx: self.tx.zip(other.tx, u64::saturating_sub) }
    }

    /// Returns the increase since `earlier`. If the byte counts fell, the interface was re-created in between, and
    /// everything that it has counted is new.
    pub fn since(self, earlier: Self) -> Self {
        let was_reset = self.rx.bytes < earlier.rx.bytes || self.tx.bytes < earlier.tx.bytes;
        if was_reset { self } else { self.saturating_sub(earlier) }
    }

    /// Treats the counters as an increase over `elapsed`. Returns `None` if that is zero.
    pub fn per_second(self, elapsed: Duration) -> Option<Rates> {
        if elapsed.is_zero() {
            return None;
        }
        Some(Rates { rx: self.rx.per_second(elapsed), tx: self.tx.per_second(elapsed) })
    }
}

impl Add for Counters {
    type Output = Self;

    /// Saturates, because another host can report any value.
    fn add(self, other: Self) -> Self {
        Self { rx: self.rx.zip(other.rx, u64::saturating_add), tx: self.tx.zip(other.tx, u64::saturating_add) }
    }
}

impl Sum for Counters {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Add::add)
    }
}

/// The increase of a [`Flow`] per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct FlowRate {
    /// Bytes per second.
    pub bytes: f64,
    /// Packets per second.
    pub packets: f64,
    /// Drops per second.
    pub drops: f64,
    /// Errors per second.
    pub errors: f64,
}

impl Add for FlowRate {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            packets: self.packets + other.packets,
            drops: self.drops + other.drops,
            errors: self.errors + other.errors,
        }
    }
}

/// The increase of [`Counters`] per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Rates {
    /// Received traffic.
    pub rx: FlowRate,
    /// Transmitted traffic.
    pub tx: FlowRate,
}

impl Add for Rates {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { rx: self.rx + other.rx, tx: self.tx + other.tx }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn bytes(rx: u64, tx: u64) -> Counters {
        Counters { rx: Flow { bytes: rx, ..Flow::default() }, tx: Flow { bytes: tx, ..Flow::default() } }
    }

    #[test]
    fn decrease_in_one_direction_resets_both() {
        assert_eq!(bytes(150, 20).since(bytes(100, 10)), bytes(50, 10));
        assert_eq!(bytes(40, 20).since(bytes(100, 10)), bytes(40, 20));
    }

    #[test]
    fn rate_needs_elapsed_time() {
        assert_eq!(bytes(100, 0).per_second(Duration::from_millis(500)).unwrap().rx.bytes, 200.0);
        assert_eq!(bytes(100, 0).per_second(Duration::ZERO), None);
    }

    #[test]
    fn sum_saturates() {
        assert_eq!([bytes(u64::MAX, 1), bytes(1, 2)].into_iter().sum::<Counters>(), bytes(u64::MAX, 3));
    }
}
