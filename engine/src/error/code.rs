//! Maps the errors that engine errors wrap to stable codes.

use std::fmt;

use model::ErrorCode;

/// The type of object that a failed lookup was for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectKind {
    /// A network.
    Network,
    /// An endpoint.
    Endpoint,
    /// A sandbox started by `trunkline run`.
    Sandbox,
    /// A process on this host.
    Process,
    /// A host in the cluster.
    Host,
    /// A network policy.
    Policy,
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Network => "network",
            Self::Endpoint | Self::Sandbox => "container",
            Self::Process => "process",
            Self::Host => "host",
            Self::Policy => "policy",
        })
    }
}

pub(super) fn model_error_code(error: &model::Error) -> ErrorCode {
    use model::Error::*;
    match error {
        Name { .. } | LinkName { .. } | Mac { .. } | Id { .. } | Syntax { .. } | Driver { .. } => {
            ErrorCode::InvalidArgument
        }
        VlanId { .. } | Vni { .. } | OptionValue { .. } | Options(_) => ErrorCode::InvalidOption,
        HostBits { .. }
        | GatewayNotInSubnet { .. }
        | NoMatchingSubnet { .. }
        | RepeatedGateway { .. }
        | OverlappingRanges { .. } => ErrorCode::InvalidSubnet,
        OverlappingSubnets { .. } => ErrorCode::SubnetOverlap,
        UnknownOption { .. } => ErrorCode::UnknownOption,
        LoopbackParent { .. } => ErrorCode::InvalidParent,
    }
}

pub(super) fn plan_error_code(error: &plan::Error) -> ErrorCode {
    use plan::Error::*;
    match error {
        Model(source) => model_error_code(source),
        NoParent => ErrorCode::ParentRequired,
        ParentMissing { .. } => ErrorCode::ParentNotFound,
        ParentTaken { .. } => ErrorCode::ParentInUse,
        ParentMismatch { .. } | ParentUnfit { .. } => ErrorCode::InvalidParent,
    }
}

pub(super) fn ipam_error_code(error: &ipam::Error) -> ErrorCode {
    use ipam::Error::*;
    match error {
        SubnetHostBits { .. }
        | RangeHostBits { .. }
        | RangeTooBig { .. }
        | RangeOutside { .. }
        | RangeOverlap { .. }
        | GatewayFamily { .. }
        | AuxiliaryOutside { .. }
        | NamedTwice { .. }
        | UnknownSubnet { .. } => ErrorCode::InvalidSubnet,
        Overlap { .. } => ErrorCode::SubnetOverlap,
        NetworkExists { .. } => ErrorCode::NetworkExists,
        UnknownNetwork { .. } => ErrorCode::NetworkNotFound,
        NoSubnet { .. } | NotInSubnets { .. } => ErrorCode::AddressOutOfRange,
        Exhausted { .. } | DefaultsExhausted => ErrorCode::PoolExhausted,
        InUse { .. } => ErrorCode::AddressInUse,
        NotClaimed { .. } => ErrorCode::InvalidArgument,
        HasClaims { .. } => ErrorCode::NetworkInUse,
        InvalidSplit { .. } | NotUla { .. } => ErrorCode::InvalidConfig,
    }
}

pub(super) fn kernel_error_code(error: &kernel::Error) -> ErrorCode {
    use kernel::Error::*;
    match error {
        Step { error, .. } => kernel_error_code(error),
        kernel::Error::LimitReached { .. } => ErrorCode::LimitExceeded,
        Rejected { .. } if error.is_limit() => ErrorCode::LimitExceeded,
        MissingModule { .. } | MissingTrafficControl { .. } => ErrorCode::KernelModuleMissing,
        NoIpv6 { .. } | NoPortFilter { .. } => ErrorCode::Unsupported,
        NamespaceGone { .. } | NotANamespace { .. } => ErrorCode::NamespaceNotFound,
        NoLink { .. } => ErrorCode::InterfaceNotFound,
        Foreign { .. } => ErrorCode::InterfaceConflict,
        Program { .. } | NotStarted { .. } => ErrorCode::CommandFailed,
        Rejected { .. } | Injected { .. } | Killed => ErrorCode::KernelError,
    }
}

/// Returns the stable code of a store error.
pub fn store_error_code(error: &store::Error) -> ErrorCode {
    use store::Error::*;
    match error {
        Conflict { .. } => ErrorCode::StoreConflict,
        Unavailable { .. } | Unknown { .. } | Closed => ErrorCode::StoreUnreachable,
        Full { .. } => ErrorCode::StoreFull,
        Denied(_) => ErrorCode::PermissionDenied,
        _ => ErrorCode::StoreError,
    }
}
