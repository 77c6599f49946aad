//! Explains why a source can or cannot reach a destination (`trunkline explain`).
//!
//! The crate performs no I/O. [`explain`] asks an [`Observer`] to watch the namespaces on the path and to send a probe,
//! and then reasons from what was observed:
//!
//! 1. `capture` records every interface on which the probe appears, on each host.
//! 2. `trail` orders these sightings by following veth peers, bridges, parent interfaces and tunnels.
//! 3. `narrate` turns the trail into steps.
//! 4. `diagnose` examines the place where the trail ends. If it finds no cause, it reports that place.
//!
//! `path` combines them for one flow. `dns`, `address`, `loss`, `mtu` and `processes` add what one packet cannot show.
//! `destination` finds the addresses of a name, `several` combines their results, and `containers` asks the runtimes.
//! `lan` takes the place of a device on the LAN and resolves `.local` names, and `web` tests the server behind a URL.
//! `multicast` handles broadcast and multicast destinations, without a probe. `known` adds the daemon's findings. See
//! `design/diagnosis.md`.
//!
//! # Example
//!
//! ```
//! use model::web::Scheme;
//! use trunkline_explain::Url;
//! use trunkline_explain::browser::{Reception, Visit};
//! use trunkline_explain::query::{Action, Answer, WebResponse};
//!
//! // The caller performs each action. This one stands for a server that accepts only its address.
//! let act = |action| {
//!     let Action::Browse { host, .. } = action else { return None };
//!     let status = if host == "192.168.1.10:8080" { 200 } else { 400 };
//!     Some(Answer::Web(WebResponse::Http { status, location: None }))
//! };
//! let visit = Visit { url: Url::new(Scheme::Http, "cloud.local", 80), server: "192.168.1.10:8080".parse()? };
//! assert!(matches!(visit.run(act), Some(Reception::NameRejected(_))));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

mod address;
mod any_mac;
pub mod browser;
mod capture;
mod cause;
mod containers;
mod context;
mod destination;
mod diagnose;
mod dns;
mod floating;
mod inventory;
mod investigate;
mod known;
mod lan;
mod loss;
mod mtu;
mod multicast;
mod narrate;
mod network_policy;
pub mod observation;
mod path;
mod policy_gaps;
mod processes;
pub mod query;
pub mod remedy;
mod report;
mod request;
mod rule;
pub mod runtime;
mod several;
mod source;
mod step;
mod trail;
mod url;
mod verdict;
mod web;

pub use cause::Cause;
pub use containers::{is_container_failing, pod_of_infra};
pub use inventory::Inventory;
pub use investigate::explain;
pub use model::Family;
pub use network_policy::allows_ping;
pub use policy_gaps::policy_gaps;
pub use query::Observer;
pub use report::{AddressResult, Direction, Party, Place, Report, Status, Step, StepKind, Verdict};
pub use request::{Error, Protocol, Request, Target};
pub use url::Url;
