//! The rule behind `trunkline expose`, which turns a runtime's containers into desired endpoints on the LAN.
//!
//! [`plan()`] takes the [`Container`]s and the user's [`Choices`], and returns a [`Service`] for each container. It
//! guesses the web port (`ports`) and the name (`names`) from the configuration alone, and never probes. [`changes()`]
//! compares the result with the existing endpoints, and [`lost_urls`] with the URLs that services had before. See
//! `design/expose.md`.
//!
//! # Example
//!
//! ```
//! use trunkline_expose::{Choices, Container, Lan, Namespace, plan};
//!
//! let gitea = Container {
//!     runtime: model::Runtime::Docker,
//!     id: "4f1c".into(),
//!     name: "gitea".into(),
//!     image: "gitea/gitea".into(),
//!     labels: [].into(),
//!     pid: Some(812),
//!     namespace: Namespace::Own,
//!     net_admin: false,
//!     networks: [].into(),
//!     only_lan: None,
//!     published: vec!["2222:22".parse()?, "3000:3000".parse()?],
//!     declared: [].into(),
//! };
//! let services = plan(&[gitea], &Choices { all: true, ..Choices::default() }, &Lan::default());
//! assert_eq!(services[0].names, ["gitea"]);
//! assert_eq!(services[0].web.map(|web| web.port), Some(3000));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

mod arguments;
mod changes;
mod choices;
mod container;
mod given;
mod history;
mod host_ports;
mod idle;
mod listening;
mod lost;
mod moves;
mod names;
mod on_lan;
mod plan;
mod ports;
mod request;
mod sidecars;
mod target;
pub mod view;

pub use changes::{Change, HostSnapshot, changes};
pub use choices::{Choices, DEFAULT_NETWORK, SidecarPorts};
pub use container::{Container, Namespace};
pub use given::GivenUrl;
pub use history::NameHistory;
pub use host_ports::{Listener, NamedPort, named_ports};
pub use idle::IdleService;
pub use lost::lost_urls;
pub use moves::Identity;
pub use plan::{Decision, Lan, Service, Skip, plan};
pub use ports::may_serve_web;
pub use request::Error;
pub use target::Target;
