//! Who asks. A member of the API socket's group may do what root may do. But only root may name what belongs to
//! others: root acts on what is registered here by name (`trunkline exec web`), so a name must not lead him into a
//! process that another user prepared for him, nor make him end one of his own.

use crate::Error;

/// A client of the engine, by the user that the kernel says it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller {
    /// Its effective user, in the engine's user namespace.
    pub uid: u32,
}

impl Caller {
    /// Root; also the engine itself, and container engines, which have sockets that only root can open.
    pub const ROOT: Self = Self { uid: 0 };

    /// Whether it may name whatever there is.
    pub fn is_root(self) -> bool {
        self == Self::ROOT
    }

    pub(crate) fn refused(self, what: impl std::fmt::Display) -> Error {
        Error::Forbidden(format!(
            "permission denied: {what} does not belong to user {}; hint: run the command as root",
            self.uid
        ))
    }
}
