//! The queries that a host can be asked, and what it reports. Hosts of different versions exchange these types.

mod any_mac;
pub mod observation;
pub mod query;
pub mod remedy;
pub mod runtime;

pub(crate) use self::observation::*;
pub(crate) use self::query::*;
pub(crate) use self::runtime::*;
