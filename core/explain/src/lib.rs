//! Explains why a source can or cannot reach a destination (`trunkline explain`).
//!
//! The crate performs no I/O. [`explain`] asks an [`Observer`] to watch the namespaces on the path and to send a probe,
//! and then reasons from what was observed. Each folder is one stage, and uses only those that precede it here, which
//! `cargo xtask deps` enforces:
//!
//! 1. `request`, `report`, `observer` and `inventory` define the question, the result, the queries and the records.
//! 2. `context` sends the queries of one request, and remembers the hosts that did not answer.
//! 3. `lookup` finds containers through their runtimes, the holders of floating IPs, and the daemon's findings.
//! 4. `capture` records every interface on which a probe appears, orders these sightings into a trail, and turns the
//!    trail into steps.
//! 5. `network_policy` names the policy that decides on the probe.
//! 6. `diagnose` examines the place where the trail ends. If it finds no cause, it reports that place.
//! 7. `path` combines these for one flow, and adds what one packet cannot show, such as loss and the path MTU.
//! 8. `names` finds the addresses of the destination, and tests the path to a DNS server that is silent.
//! 9. `web` tests the server behind a URL, and `device` takes the place of a device on the LAN.
//! 10. `investigate` tests each address of the destination, and combines the results into the report.
//!
//! See `design/diagnosis.md` for the reasons, and `tests/replays` for a report of each cause.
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

mod capture;
mod context;
mod device;
mod diagnose;
mod inventory;
mod investigate;
mod lookup;
mod names;
mod network_policy;
mod observer;
mod path;
mod report;
mod request;
mod web;

pub use inventory::Inventory;
pub use investigate::explain;
pub use lookup::containers::{is_container_failing, pod_of_infra};
pub use model::Family;
pub use network_policy::{allows_ping, policy_gaps};
pub use observer::query::Observer;
pub use observer::{observation, query, remedy, runtime};
pub use report::{AddressResult, Cause, Direction, Party, Place, Report, Status, Step, StepKind, Verdict};
pub use request::{Error, Protocol, Request, Target, Url};
pub use web::browser;
