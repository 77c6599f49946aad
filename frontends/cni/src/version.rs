//! CNI specification versions.

use std::fmt;

use crate::Error;

/// A supported version of the CNI specification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// Version 0.1.0, which allows one address per family. It is the default if `cniVersion` is missing.
    V010,
    /// Version 0.2.0.
    V020,
    /// Version 0.3.0, which adds multiple interfaces and addresses.
    V030,
    /// Version 0.3.1.
    V031,
    /// Version 0.4.0, which adds CHECK.
    V040,
    /// Version 1.0.0, which removes the `version` field from addresses.
    V100,
    /// Version 1.1.0, which adds STATUS, GC and MTUs in results.
    V110,
}

impl Version {
    /// All supported versions, oldest first.
    pub const ALL: [Self; 7] = [Self::V010, Self::V020, Self::V030, Self::V031, Self::V040, Self::V100, Self::V110];

    /// The latest supported version.
    pub const NEWEST: Self = Self::V110;

    /// Returns the version string, such as `"1.1.0"`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::V010 => "0.1.0",
            Self::V020 => "0.2.0",
            Self::V030 => "0.3.0",
            Self::V031 => "0.3.1",
            Self::V040 => "0.4.0",
            Self::V100 => "1.0.0",
            Self::V110 => "1.1.0",
        }
    }

    /// Parses a `cniVersion`, defaulting to 0.1.0 as CNI's `skel.go` does.
    ///
    /// # Errors
    /// Returns [`Error::Version`] if the version is unsupported.
    pub fn of(given: Option<&str>) -> Result<Self, Error> {
        let given = given.filter(|text| !text.is_empty()).unwrap_or("0.1.0");
        Self::ALL.into_iter().find(|v| v.as_str() == given).ok_or_else(|| Error::Version(given.to_owned()))
    }

    /// Checks that this version is at least `minimum`, the version that introduced the command `verb`.
    ///
    /// # Errors
    /// Fails if it is older, with [`Error::TooOld`].
    pub fn at_least(self, minimum: Self, verb: &str) -> Result<(), Error> {
        if self >= minimum { Ok(()) } else { Err(Error::TooOld { verb: verb.to_owned(), given: self, minimum }) }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
