//! The properties that a network option declares.

use std::fmt;

use crate::{DriverKind, Error, Settings};

/// A driver option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DriverOption {
    /// The canonical key.
    pub key: &'static str,
    /// Docker's name for the option, if it differs.
    pub alias: Option<&'static str>,
    /// The drivers that support the option.
    pub drivers: &'static [&'static str],
    /// The accepted values.
    pub values: Values,
    /// The value that applies if the option is omitted.
    pub default: Option<&'static str>,
    /// A phrase that describes the default, if it is not a fixed value.
    pub default_note: Option<&'static str>,
    /// When the option can be changed.
    pub update: Update,
    /// The description, without a final period.
    pub help: &'static str,
}

/// The values that an option accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Values {
    /// One of these words. The first one is the default.
    Choice(&'static [&'static str]),
    /// `true` or `false`. An empty value means `true`, and the default is `false`.
    Boolean,
    /// A number in this inclusive range.
    Number(u32, u32),
    /// Text with a syntax of its own, which this placeholder stands for.
    Text(&'static str),
}

/// When `trunkline network update` can change an option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Update {
    /// At any time. Running endpoints follow the option, or it matters only while an endpoint is being attached.
    Live,
    /// While the network has no endpoints.
    Offline,
    /// Never. The option decides the network's LAN or segment, its driver's mode, its addresses or its encryption.
    Fixed,
}

impl fmt::Display for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Choice(words) => f.write_str(&words.join("|")),
            Self::Boolean => f.write_str("true|false"),
            Self::Number(min, max) => write!(f, "{min}-{max}"),
            Self::Text(placeholder) => f.write_str(placeholder),
        }
    }
}

/// Declares an option, without its description.
pub(super) const fn option(
    key: &'static str,
    drivers: &'static [&'static str],
    values: Values,
    update: Update,
) -> DriverOption {
    let default = match values {
        Values::Choice([first, ..]) => Some(*first),
        Values::Boolean => Some("false"),
        _ => None,
    };
    DriverOption { key, alias: None, drivers, values, default, default_note: None, update, help: "" }
}

impl DriverOption {
    pub(super) const fn alias(self, alias: &'static str) -> Self {
        Self { alias: Some(alias), ..self }
    }

    pub(super) const fn default(self, value: &'static str) -> Self {
        Self { default: Some(value), ..self }
    }

    pub(super) const fn default_note(self, note: &'static str) -> Self {
        Self { default: None, default_note: Some(note), ..self }
    }

    /// Returns whether `driver` supports this option.
    pub fn applies_to(&self, driver: DriverKind) -> bool {
        self.drivers.contains(&driver.to_string().as_str())
    }

    /// Returns whether this option has nothing to act on in a network with these `settings`.
    pub fn is_ignored_by(&self, settings: &Settings) -> bool {
        !self.applies_to(settings.driver.kind()) || (self.key == super::DHCP_SERVERS.key && !settings.dhcp)
    }

    /// Returns whether two values of this option mean the same.
    pub fn values_match(&self, a: &str, b: &str) -> bool {
        self.canonical_value(a) == self.canonical_value(b)
    }

    /// Returns `true` or `false` for the other spellings of a boolean, and any other value unchanged.
    pub(super) fn canonical_value<'a>(&self, value: &'a str) -> &'a str {
        // Docker encrypts whatever the value is, so only a clear "no" disables it.
        if self.key == super::ENCRYPTED.key {
            let is_no = ["false", "f", "no", "n", "off", "0"].iter().any(|no| value.eq_ignore_ascii_case(no));
            return if is_no { "false" } else { "true" };
        }

        if value.is_empty() && self.values == Values::Boolean { "true" } else { value }
    }

    /// Returns the error for a value that is not what `expected` describes.
    pub(crate) fn invalid(&self, value: &str, expected: &str) -> Error {
        Error::OptionValue { option: self.key.into(), value: value.into(), expected: format!("expected {expected}") }
    }
}
