//! Caller-supplied randomness.

/// A source of random numbers.
///
/// The source must be cryptographically secure when encryption is enabled, because it generates nonces. Simulations use
/// [`Seeded`].
pub trait Random: Send {
    /// Returns 64 random bits.
    fn bits(&mut self) -> u64;

    /// Returns a random number in `0..n`, or 0 if `n` is 0.
    fn below(&mut self, n: usize) -> usize {
        ((u128::from(self.bits()) * n as u128) >> 64) as usize
    }
}

/// A deterministic SplitMix64 generator for tests and simulations. Not suitable for keys or nonces.
#[derive(Debug, Clone)]
pub struct Seeded(u64);

impl Seeded {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }
}

impl Random for Seeded {
    fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}
