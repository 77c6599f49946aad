//! What each plugin method needs from the daemon, which decides what the relay does while the daemon is away.

use model::ErrorCode;
use serde_json::{Value, json};

use crate::{Plugin, address_space};

/// The kind of a plugin method.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Method {
    /// The method has no effect, and its response does not depend on the daemon.
    Constant(Value),
    /// The method reports something that has happened, and has this response. Docker neither repeats it nor acts on an
    /// error, so the daemon must get it eventually, but Docker need not wait.
    Notification(Value),
    /// Docker needs the daemon's response.
    Request {
        /// Whether a failure does lasting harm: Docker 29 removes the network from a container whose `Join` fails.
        is_critical: bool,
        /// The notification that reverses the request, given the same body.
        undo: Option<&'static str>,
    },
}

impl Method {
    /// Classifies the method with the URL path `path`, such as `/NetworkDriver.Join`.
    pub fn of(plugin: Plugin, path: &str) -> Self {
        match (plugin, path.split_once('.')) {
            (Plugin::Network(_), Some(("/Plugin", "Activate"))) => {
                Self::Notification(json!({ "Implements": ["NetworkDriver"] }))
            }
            (Plugin::Ipam, Some(("/Plugin", "Activate"))) => {
                Self::Notification(json!({ "Implements": ["IpamDriver"] }))
            }
            (Plugin::Network(_), Some(("/NetworkDriver", name))) => Self::of_network_driver(name),
            (Plugin::Ipam, Some(("/IpamDriver", name))) => Self::of_ipam_driver(name),
            _ => Self::Request { is_critical: false, undo: None },
        }
    }

    fn of_network_driver(name: &str) -> Self {
        match name {
            // Docker asks only once, and cannot use the driver until it restarts if this fails.
            "GetCapabilities" => {
                Self::Constant(json!({ "Scope": "local", "ConnectivityScope": "global", "GwAllocChecker": true }))
            }
            "DiscoverNew" | "DiscoverDelete" | "ProgramExternalConnectivity" | "RevokeExternalConnectivity" => {
                Self::Constant(json!({}))
            }
            "Leave" | "DeleteEndpoint" | "DeleteNetwork" => Self::Notification(json!({})),
            "CreateNetwork" => Self::Request { is_critical: false, undo: Some("/NetworkDriver.DeleteNetwork") },
            "CreateEndpoint" => Self::Request { is_critical: false, undo: Some("/NetworkDriver.DeleteEndpoint") },
            _ => Self::Request { is_critical: name == "Join", undo: None },
        }
    }

    fn of_ipam_driver(name: &str) -> Self {
        match name {
            // Do not let Docker generate MAC addresses: Trunkline derives them from the IP address, and ipvlan uses the
            // parent's.
            "GetCapabilities" => Self::Constant(json!({ "RequiresMACAddress": false, "RequiresRequestReplay": false })),
            "GetDefaultAddressSpaces" => {
                let space = address_space::generate();
                Self::Constant(json!({ "LocalDefaultAddressSpace": space, "GlobalDefaultAddressSpace": space }))
            }
            "ReleaseAddress" | "ReleasePool" => Self::Notification(json!({})),
            // Pools and addresses that Docker does not go on to use expire.
            _ => Self::Request { is_critical: false, undo: None },
        }
    }
}

/// Returns the response that makes Docker fail a request with `message`.
pub fn error_body(plugin: Plugin, code: ErrorCode, message: &str) -> Value {
    let error = code.annotate(message).replace(char::is_control, " ");
    match plugin {
        Plugin::Network(_) => json!({ "Err": error }),
        Plugin::Ipam => json!({ "Error": error }),
    }
}
