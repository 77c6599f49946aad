//! The CNI plugin binary that container runtimes execute. It forwards each request to the daemon and prints the
//! response. [`run`] is the entry point, and the daemon's side is in `frontends/cni`.

#![forbid(unsafe_code)]

mod call;
pub mod configuration;
mod daemon;
mod delegate;
pub mod error;
pub mod response;
mod verb;

pub use error::Error;
pub use verb::run;
