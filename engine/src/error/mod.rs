//! The engine's error type. Each error displays as a single user-facing line.

pub(crate) mod code;
pub(crate) mod outage;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use code::ObjectKind;
use model::{ErrorCode, Network};

use crate::error::outage::Outage;

/// The category of an error, which frontends map to their own status codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The request is invalid regardless of the current state.
    Invalid,
    /// The request refers to an object that does not exist.
    NotFound,
    /// The request conflicts with the current state.
    Conflict,
    /// The caller lacks permission.
    Forbidden,
    /// The store, the kernel or a DHCP server cannot currently serve the request.
    Unavailable,
    /// An unexpected failure on this host, or a bug in Trunkline.
    Internal,
}

/// The error returned by engine operations.
///
/// A failed operation rolls back its changes. If the rollback also fails, the next audit, `gc` or startup retries it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A value in the request failed validation.
    #[error(transparent)]
    Model(Box<model::Error>),
    /// The network driver rejected the configuration.
    #[error(transparent)]
    Plan(Box<plan::Error>),
    /// An IP address or subnet could not be allocated or released.
    #[error("{context}: {source}")]
    Ipam {
        /// The network, pool or operation that the error is about.
        context: String,
        /// The underlying IPAM error.
        #[source]
        source: Box<ipam::Error>,
    },
    /// A kernel operation failed.
    #[error("failed to {operation} {object}: {source}")]
    Kernel {
        /// The action that failed, such as "remove interface".
        operation: &'static str,
        /// The name of the affected object.
        object: String,
        /// The underlying kernel error.
        #[source]
        source: Box<kernel::Error>,
    },
    /// A store operation failed.
    #[error("failed to {operation} {object}: {source}")]
    Store {
        /// The action that failed, such as "update endpoint".
        operation: &'static str,
        /// The name of the affected object.
        object: String,
        /// The underlying store error.
        #[source]
        source: Box<store::Error>,
    },
    /// A stored record cannot be parsed or is invalid.
    #[error("invalid record {key} in the store: {reason}")]
    Record {
        /// The record's key, with control characters escaped.
        key: String,
        /// The reason that the record is invalid.
        reason: String,
    },
    /// A file operation in the runtime directory failed.
    #[error("failed to {operation} {}: {reason}", path.display())]
    Intents {
        /// The action that failed, such as "create".
        operation: &'static str,
        /// The affected file or directory.
        path: PathBuf,
        /// The I/O error message.
        reason: String,
    },
    /// The requested object does not exist.
    #[error("{object} {name} not found{hint}")]
    NotFound {
        /// The type of the missing object.
        object: ObjectKind,
        /// The name or ID in the request.
        name: String,
        /// A suffix for the message that starts with "; hint:", or an empty string.
        hint: &'static str,
    },
    /// The requested object does not exist, but one with a similar name does.
    #[error("{object} {name} not found; hint: did you mean {nearest}?")]
    Misspelled {
        /// The type of the missing object.
        object: ObjectKind,
        /// The name or ID in the request.
        name: String,
        /// The most similar existing name.
        nearest: String,
    },
    /// A network cannot be created, changed or removed because the shared store is unusable.
    #[error("network {network}: the store is {}: {reason}; hint: {}", .reason.state(), .reason.hint())]
    StoreUnreachable {
        /// The network name.
        network: String,
        /// Why the store cannot be used.
        reason: Outage,
    },
    /// The shared store is unusable, and this host has no reserved address to reuse.
    #[error(
        "network {network}: the store is {} and this host has no reserved IP address to reuse: {reason}; hint: {}",
        .reason.state(), .reason.hint()
    )]
    NoOfflineAddress {
        /// The network name.
        network: String,
        /// Why the store cannot be used.
        reason: Outage,
    },
    /// A host cannot be removed because the shared store is unusable.
    #[error("failed to remove host {host}: the store is {}: {reason}; hint: {}", .reason.state(), .reason.hint())]
    HostRemovalOffline {
        /// The name of the host to remove.
        host: String,
        /// Why the store cannot be used.
        reason: Outage,
    },
    /// Policies cannot be changed because the shared store is unusable.
    #[error("failed to change the policies: the store is {}: {}; hint: {}", .0.state(), .0, .0.hint())]
    PoliciesOffline(Outage),
    /// No lease was obtained from a DHCP server.
    #[error("network {network}: {reason}")]
    NoLease {
        /// The network name.
        network: String,
        /// The reason that the DHCP exchange failed.
        reason: String,
    },
    /// The request conflicts with the current state.
    #[error("{1}")]
    Conflict(ErrorCode, String),
    /// The request refers to an object that belongs to another user.
    #[error("{0}")]
    Forbidden(String),
    /// The request is invalid regardless of the current state.
    #[error("{1}")]
    Invalid(ErrorCode, String),
    /// An unexpected failure on this host, or a bug in Trunkline.
    #[error("{0}")]
    Internal(String),
    /// The target of an attach is the host's own network namespace.
    #[error("{} is the host's network namespace; hint: specify a process or path in another one", path.display())]
    HostNamespace {
        /// The namespace path in the request.
        path: PathBuf,
    },
    /// The path in the request is not a network namespace.
    #[error(transparent)]
    NoNamespace(Box<kernel::Error>),
    /// A network has no parent interface, and the dummy interface that replaces it could not be created.
    #[error(
        "network {network} has no parent interface, and creating an isolated network failed: {source}; hint: to \
         connect to a LAN instead, add -o parent=auto"
    )]
    IsolatedNetwork {
        /// The network name.
        network: String,
        /// The kernel error.
        #[source]
        source: Box<kernel::Error>,
    },
    /// A network with the requested name exists but has different settings.
    #[error(
        "network {network} already exists with different settings: {difference}; hint: {}choose another name, {}or \
         remove the network with `trunkline network rm {network}`",
        if *lacks_protection { String::new() } else { advise_using(network) },
        if *is_updatable { "change the setting with `trunkline network update`, " } else { "" }
    )]
    NetworkMismatch {
        /// The network name.
        network: String,
        /// A description of the first setting that differs.
        difference: String,
        /// Whether an update can change that setting.
        is_updatable: bool,
        /// Whether the request asks for a protection that the network lacks, and that its containers must not lose.
        lacks_protection: bool,
    },
}

/// Returns the part of a hint that leads to the existing `network`.
fn advise_using(network: &str) -> String {
    format!(
        "to use it as it is, recreate the Docker or Podman network with -o network={network}; otherwise, match the \
         existing settings, "
    )
}

impl Error {
    /// Returns the stable code of this error.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Conflict(code, _) | Self::Invalid(code, _) => *code,
            Self::Model(source) => code::model_error_code(source),
            Self::Plan(source) => code::plan_error_code(source),
            Self::Ipam { source, .. } => code::ipam_error_code(source),
            Self::Kernel { source, .. } | Self::IsolatedNetwork { source, .. } => code::kernel_error_code(source),
            Self::Store { source, .. } => code::store_error_code(source),
            Self::Record { .. } => ErrorCode::InvalidRecord,
            Self::Intents { .. } => ErrorCode::IoError,
            Self::NotFound { object, .. } | Self::Misspelled { object, .. } => match object {
                ObjectKind::Network => ErrorCode::NetworkNotFound,
                ObjectKind::Endpoint => ErrorCode::EndpointNotFound,
                ObjectKind::Sandbox => ErrorCode::SandboxNotFound,
                ObjectKind::Process => ErrorCode::ProcessNotFound,
                ObjectKind::Host => ErrorCode::HostNotFound,
                ObjectKind::Policy => ErrorCode::PolicyNotFound,
            },
            Self::StoreUnreachable { reason, .. }
            | Self::NoOfflineAddress { reason, .. }
            | Self::PoliciesOffline(reason)
            | Self::HostRemovalOffline { reason, .. } => reason.error_code(),
            Self::NoLease { .. } => ErrorCode::DhcpNoLease,
            Self::Forbidden(_) => ErrorCode::PermissionDenied,
            Self::Internal(_) => ErrorCode::Internal,
            Self::HostNamespace { .. } => ErrorCode::HostNamespace,
            Self::NoNamespace(_) => ErrorCode::NamespaceNotFound,
            Self::NetworkMismatch { .. } => ErrorCode::NetworkMismatch,
        }
    }

    /// Returns the category of this error.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Model(_) | Self::Invalid(..) => Kind::Invalid,
            Self::HostNamespace { .. } | Self::NoNamespace(_) => Kind::Invalid,
            Self::Conflict(..) | Self::NetworkMismatch { .. } => Kind::Conflict,
            Self::Plan(source) if matches!(**source, plan::Error::ParentTaken { .. }) => Kind::Conflict,
            Self::Plan(_) => Kind::Invalid,
            Self::Ipam { source, .. } => match **source {
                ipam::Error::InUse { .. } | ipam::Error::Overlap { .. } => Kind::Conflict,
                ipam::Error::Exhausted { .. } | ipam::Error::DefaultsExhausted => Kind::Conflict,
                _ => Kind::Invalid,
            },
            Self::StoreUnreachable { .. } | Self::NoOfflineAddress { .. } | Self::HostRemovalOffline { .. } => {
                Kind::Unavailable
            }
            Self::Kernel { .. } | Self::IsolatedNetwork { .. } | Self::NoLease { .. } => Kind::Unavailable,
            Self::Store { source, .. } if source.is_conflict() => Kind::Conflict,
            Self::Store { .. } | Self::PoliciesOffline(_) => Kind::Unavailable,
            Self::Record { .. } | Self::Intents { .. } | Self::Internal(_) => Kind::Internal,
            Self::NotFound { .. } | Self::Misspelled { .. } => Kind::NotFound,
            Self::Forbidden(_) => Kind::Forbidden,
        }
    }

    /// Returns the ranges that have no free address, if that caused the error.
    pub(crate) fn exhausted_ranges(&self) -> Option<&[model::AddressRange]> {
        if let Self::Ipam { source, .. } = self
            && let ipam::Error::Exhausted { ranges, .. } = &**source
        {
            return Some(ranges);
        }
        None
    }

    /// Blames an `outage`, if there is one, for a lack of addresses.
    pub(crate) fn during(self, outage: Option<Outage>, network: &model::Network) -> Self {
        match outage {
            Some(reason) if self.exhausted_ranges().is_some() => {
                Self::NoOfflineAddress { network: network.name.to_string(), reason }
            }
            _ => self,
        }
    }

    /// Returns whether the operation failed because the store could not be used, so that it may succeed later.
    pub(crate) fn is_store_outage(&self) -> bool {
        match self {
            Self::Store { source, .. } => Outage::of(source).is_some(),
            Self::StoreUnreachable { .. } | Self::NoOfflineAddress { .. } => true,
            _ => false,
        }
    }

    /// Returns the key whose precondition failed, or `None` if this is not a transaction conflict.
    pub(crate) fn conflicting_key(&self) -> Option<&str> {
        let Self::Store { source, .. } = self else { return None };
        let store::Error::Conflict { condition, .. } = source.as_ref() else { return None };
        Some(condition.key())
    }

    /// Creates an invalid-record error. Both arguments can contain untrusted store data, so control characters are
    /// escaped to prevent terminal and log injection.
    pub(crate) fn record(key: &str, reason: &str) -> Self {
        Self::Record { key: escape_control_characters(key), reason: escape_control_characters(reason) }
    }

    /// Returns the error for an address that another host has claimed.
    pub(crate) fn claimed_elsewhere(network: &Network, address: IpAddr) -> Self {
        let message = format!("network {}: address {address} is already in use on another host", network.name);
        Self::Conflict(ErrorCode::AddressInUse, message)
    }

    /// Returns a function that wraps a failure to access the file at `path`.
    pub(crate) fn file(operation: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self::Intents { operation, path: path.to_owned(), reason: error.to_string() }
    }

    pub(crate) fn kernel(operation: &'static str, object: impl ToString) -> impl Fn(kernel::Error) -> Self {
        let object = object.to_string();
        move |source| Self::Kernel { operation, object: object.clone(), source: Box::new(source) }
    }

    pub(crate) fn store(operation: &'static str, object: impl ToString) -> impl Fn(store::Error) -> Self {
        let object = object.to_string();
        move |source| Self::Store { operation, object: object.clone(), source: Box::new(source) }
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

fn escape_control_characters(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}
