//! The CNI plugin binary that container runtimes execute. It forwards each request to the daemon and prints the
//! response.
//!
//! The binary starts once per request, so startup time matters (design/runtimes.md). This crate is therefore
//! `no_std`, and the shipped binary does not link libc. [`run`] is the entry point.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod call;
pub mod configuration;
mod delegate;
pub mod error;
pub mod response;
mod stream;
mod verb;

pub use delegate::{Execute, Program};
pub use error::Error;
pub use stream::Stdio;
pub use verb::run;
