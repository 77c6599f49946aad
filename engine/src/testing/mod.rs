//! Fixtures for the unit tests of managers and operations.

pub(crate) mod test_context;
pub(crate) mod test_host;
