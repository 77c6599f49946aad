//! Names the address spaces of Trunkline's IPAM driver, which tie a network's pools to its creation.
//!
//! Docker begins each network by asking for the default address space (`deriveAddressSpace` in libnetwork). It repeats
//! that answer in each of the network's requests for a pool, and in `CreateNetwork`. Every answer is therefore a new
//! one. All of these spaces share their addresses.

use std::hash::{BuildHasher, RandomState};

use engine::CreationId;

/// What the name of each of Trunkline's address spaces starts with, as do its pool IDs.
pub(crate) const PREFIX: &str = "trunkline";

/// Returns the name of a new address space. It is random, because the relay chooses it without the daemon.
pub(crate) fn generate() -> String {
    format!("{PREFIX}-{:016x}", RandomState::new().hash_one(std::process::id()))
}

/// Returns the creation that `space` was generated for.
pub(crate) fn creation(space: &str) -> Option<CreationId> {
    let digits = space.strip_prefix(PREFIX)?.strip_prefix('-')?;
    u64::from_str_radix(digits, 16).ok().map(CreationId)
}

/// Returns whether `space` is one of Trunkline's. Docker may still have the bare prefix from an earlier relay.
pub(crate) fn is_own(space: &str) -> bool {
    space == PREFIX || creation(space).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_space_identifies_another_creation() {
        let [first, second] = [generate(), generate()];
        assert!(is_own(&first) && is_own(&second));
        assert_ne!(creation(&first), creation(&second));

        assert!(is_own(PREFIX) && creation(PREFIX).is_none());
        for foreign in ["LocalDefault", "null", "", "trunkline-", "trunkline-../x"] {
            assert!(!is_own(foreign), "{foreign}");
        }
    }
}
