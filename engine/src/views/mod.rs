//! Builds the read-only views that the API returns. Start with [`objects`], which has those of networks, endpoints and
//! sandboxes.

pub(crate) mod hosts;
pub(crate) mod kept_addresses;
pub(crate) mod local_view;
pub(crate) mod lookup;
pub(crate) mod objects;
pub(crate) mod parents;
