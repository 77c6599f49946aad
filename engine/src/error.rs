//! What can go wrong, for one line to a user.

pub(crate) mod code;

use code::{ObjectKind, ipam_error_code, kernel_error_code, model_error_code, plan_error_code, store_error_code};
use model::ErrorCode;
use std::path::PathBuf;

/// What a front end is to make of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The request is wrong in itself.
    Invalid,
    /// Something that it names is not there.
    NotFound,
    /// It does not go with what is there.
    Conflict,
    /// It is not the caller's to ask.
    Forbidden,
    /// The store or the kernel can't do it now.
    Unavailable,
    /// A fault of this host or of Trunkline.
    Internal,
}

/// A request that failed. Nothing was changed, or what was begun is undone; where even that failed,
/// the intent stays and is settled by the next audit, `gc` or start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request itself.
    #[error(transparent)]
    Model(Box<model::Error>),
    /// A network that the drivers refuse.
    #[error(transparent)]
    Plan(Box<plan::Error>),
    /// Addresses.
    #[error("{context}: {source}")]
    Ipam {
        /// The network, pool or operation that the error is about.
        context: String,
        /// The address plan's reason.
        #[source]
        source: Box<ipam::Error>,
    },
    /// The kernel.
    #[error("failed to {operation} {object}: {source}")]
    Kernel {
        /// What was wanted.
        operation: &'static str,
        /// Of what.
        object: String,
        /// The kernel's reason.
        #[source]
        source: Box<kernel::Error>,
    },
    /// The store.
    #[error("failed to {operation} {object}: {source}")]
    Store {
        /// What was wanted.
        operation: &'static str,
        /// Of what.
        object: String,
        /// The store's reason.
        #[source]
        source: Box<store::Error>,
    },
    /// A record in the store that this program can't read.
    #[error("invalid record {key} in the store: {reason}")]
    Record {
        /// Its key.
        key: String,
        /// Why not.
        reason: String,
    },
    /// A file of the run directory.
    #[error("failed to {operation} {}: {reason}", path.display())]
    Intents {
        /// What was tried.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's reason.
        reason: String,
    },
    /// No such object.
    #[error("{object} {name} not found{hint}")]
    NotFound {
        /// network, endpoint, sandbox, process.
        object: ObjectKind,
        /// As asked for.
        name: String,
        /// Where to look, if that helps.
        hint: &'static str,
    },
    /// No such object, and one whose name is much like it.
    #[error("{object} {name} not found; hint: did you mean {nearest}?")]
    Misspelt {
        /// network, sandbox, host.
        object: ObjectKind,
        /// As asked for.
        name: String,
        /// The name that is there.
        nearest: String,
    },
    /// The shared store is away, and the network cannot be made, changed or removed without it.
    #[error("network {network}: the store is unreachable: {reason}; hint: try again when the store is available")]
    Away {
        /// The network.
        network: String,
        /// The store's last error.
        reason: String,
    },
    /// The shared store is away, and this host holds no address of its own to give.
    #[error(
        "network {network}: the store is unreachable and this host has no released IP address to reuse: {reason}; \
         hint: try again when the store is available"
    )]
    AwayAddress {
        /// The network.
        network: String,
        /// The store's last error.
        reason: String,
    },
    /// The shared store is away, and only it can release what a host held.
    #[error(
        "failed to remove host {host}: the store is unreachable: {reason}; hint: try again when the store is available"
    )]
    AwayHost {
        /// The host.
        host: String,
        /// The store's last error.
        reason: String,
    },
    /// No address came from a DHCP server.
    #[error("network {network}: {reason}")]
    NoLease {
        /// The network.
        network: String,
        /// Why not.
        reason: String,
    },
    /// It does not go with what is there.
    #[error("{1}")]
    Conflict(ErrorCode, String),
    /// It names what belongs to another user.
    #[error("{0}")]
    Forbidden(String),
    /// The request is wrong in itself.
    #[error("{1}")]
    Invalid(ErrorCode, String),
    /// What this host could not do, or a fault of Trunkline's own.
    #[error("{0}")]
    Internal(String),
    /// What is to be attached is the host's own namespace.
    #[error("{} is the host's network namespace; hint: specify a process or path in another one", path.display())]
    HostNamespace {
        /// As given.
        path: PathBuf,
    },
    /// There is no network namespace where a request says.
    #[error(transparent)]
    NoNamespace(Box<kernel::Error>),
    /// A network has no parent interface, and the dummy interface that replaces it could not be created.
    #[error(
        "network {network} has no parent interface, and creating an isolated network failed: {source}; hint: to \
         connect to a LAN instead, add -o parent=INTERFACE"
    )]
    IsolatedNetwork {
        /// The network name.
        network: String,
        /// The kernel error.
        #[source]
        source: Box<kernel::Error>,
    },
    /// A network is there, and not as a request defines it.
    #[error(
        "network {network} already exists with different settings: {difference}; hint: match the existing settings, \
         choose another name, or run `trunkline network rm {network}`"
    )]
    DefinedOtherwise {
        /// The network.
        network: String,
        /// The first that differs.
        difference: String,
    },
}

impl Error {
    /// Returns the stable code of this error.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Conflict(code, _) | Self::Invalid(code, _) => *code,
            Self::Model(source) => model_error_code(source),
            Self::Plan(source) => plan_error_code(source),
            Self::Ipam { source, .. } => ipam_error_code(source),
            Self::Kernel { source, .. } | Self::IsolatedNetwork { source, .. } => kernel_error_code(source),
            Self::Store { source, .. } => store_error_code(source),
            Self::Record { .. } => ErrorCode::InvalidRecord,
            Self::Intents { .. } => ErrorCode::IoError,
            Self::NotFound { object, .. } | Self::Misspelt { object, .. } => match object {
                ObjectKind::Network => ErrorCode::NetworkNotFound,
                ObjectKind::Endpoint => ErrorCode::EndpointNotFound,
                ObjectKind::Sandbox => ErrorCode::SandboxNotFound,
                ObjectKind::Process => ErrorCode::ProcessNotFound,
                ObjectKind::Host => ErrorCode::HostNotFound,
            },
            Self::Away { .. } | Self::AwayAddress { .. } | Self::AwayHost { .. } => ErrorCode::StoreUnreachable,
            Self::NoLease { .. } => ErrorCode::DhcpNoLease,
            Self::Forbidden(_) => ErrorCode::PermissionDenied,
            Self::Internal(_) => ErrorCode::Internal,
            Self::HostNamespace { .. } => ErrorCode::HostNamespace,
            Self::NoNamespace(_) => ErrorCode::NamespaceNotFound,
            Self::DefinedOtherwise { .. } => ErrorCode::NetworkMismatch,
        }
    }

    /// What a front end is to make of it.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Model(_) | Self::Invalid(..) => Kind::Invalid,
            Self::HostNamespace { .. } | Self::NoNamespace(_) => Kind::Invalid,
            Self::Conflict(..) | Self::DefinedOtherwise { .. } => Kind::Conflict,
            Self::Plan(refused) if matches!(**refused, plan::Error::ParentTaken { .. }) => Kind::Conflict,
            Self::Plan(_) => Kind::Invalid,
            Self::Ipam { source, .. } => match **source {
                ipam::Error::InUse { .. } | ipam::Error::Overlap { .. } => Kind::Conflict,
                ipam::Error::Exhausted { .. } | ipam::Error::DefaultsExhausted => Kind::Conflict,
                _ => Kind::Invalid,
            },
            Self::Away { .. } | Self::AwayAddress { .. } | Self::AwayHost { .. } => Kind::Unavailable,
            Self::Kernel { .. } | Self::IsolatedNetwork { .. } | Self::NoLease { .. } => Kind::Unavailable,
            Self::Store { source, .. } if source.is_conflict() => Kind::Conflict,
            Self::Store { .. } => Kind::Unavailable,
            Self::Record { .. } | Self::Intents { .. } | Self::Internal(_) => Kind::Internal,
            Self::NotFound { .. } | Self::Misspelt { .. } => Kind::NotFound,
            Self::Forbidden(_) => Kind::Forbidden,
        }
    }

    /// Returns whether the network has no free IP address.
    pub(crate) fn is_network_full(&self) -> bool {
        matches!(self, Self::Ipam { source, .. } if matches!(**source, ipam::Error::Exhausted { .. }))
    }

    /// The key whose condition did not hold in the store, if that was the reason.
    pub(crate) fn conflicting_key(&self) -> Option<&str> {
        match self {
            Self::Store { source, .. } => match source.as_ref() {
                store::Error::Conflict { condition, .. } => Some(condition.key()),
                _ => None,
            },
            _ => None,
        }
    }

    /// The revision of the key that was there against the condition.
    pub(crate) fn conflicting_revision(&self) -> Option<u64> {
        match self {
            Self::Store { source, .. } => match source.as_ref() {
                store::Error::Conflict { found, .. } => *found,
                _ => None,
            },
            _ => None,
        }
    }

    /// A record that can't be read. Whoever can write to the store chose the key, and what the reason quotes: control
    /// characters would be obeyed by a terminal, and begin lines of their own in a log.
    pub(crate) fn record(key: &str, reason: &str) -> Self {
        let plain = |text: &str| -> String {
            let escaped = |c: char| if c.is_control() { c.escape_default().collect() } else { c.to_string() };
            text.chars().map(escaped).collect()
        };
        Self::Record { key: plain(key), reason: plain(reason) }
    }

    pub(crate) fn kernel(operation: &'static str, object: impl ToString) -> impl FnOnce(kernel::Error) -> Self {
        let object = object.to_string();
        move |source| Self::Kernel { operation, object, source: Box::new(source) }
    }

    pub(crate) fn store(operation: &'static str, object: impl ToString) -> impl FnOnce(store::Error) -> Self {
        let object = object.to_string();
        move |source| Self::Store { operation, object, source: Box::new(source) }
    }

    pub(crate) fn ipam(network: impl ToString) -> impl FnOnce(ipam::Error) -> Self {
        Self::ipam_in(format!("network {}", network.to_string()))
    }

    /// Wraps an IPAM error with a prefix that says where it occurred.
    pub(crate) fn ipam_in(context: impl Into<String>) -> impl FnOnce(ipam::Error) -> Self {
        let context = context.into();
        move |source| Self::Ipam { context, source: Box::new(source) }
    }
}

impl From<model::Error> for Error {
    fn from(error: model::Error) -> Self {
        Self::Model(Box::new(error))
    }
}

impl From<plan::Error> for Error {
    fn from(error: plan::Error) -> Self {
        Self::Plan(Box::new(error))
    }
}
