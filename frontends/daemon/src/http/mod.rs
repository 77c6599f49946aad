//! The HTTP server, and the parts that all handlers share: parsing, errors, caching and redaction.

pub(crate) mod body;
pub(crate) mod document;
pub(crate) mod extract;
pub(crate) mod listing_cache;
pub(crate) mod memo;
pub(crate) mod redact;
pub(crate) mod response;
pub(crate) mod serve;
