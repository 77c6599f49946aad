//! The domain that all names are in.

use std::fmt;
use std::str::FromStr;

/// The longest label, and the longest name as text, in bytes (RFC 1035 section 2.3.4).
const LABEL: usize = 63;
const NAME: usize = 253;

/// A domain's name in lower case, without a dot at its ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Domain(String);

impl Default for Domain {
    /// `internal`, which is reserved for private use (ICANN, 2024).
    fn default() -> Self {
        Self("internal".to_owned())
    }
}

impl Domain {
    /// As text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether a name in lower case is the domain's, or one in it.
    pub fn contains(&self, name: &str) -> bool {
        self.strip(name).is_some()
    }

    /// What stands before the domain in a name in lower case: nothing for the domain itself; none for names that are
    /// not in it.
    pub(crate) fn strip<'a>(&self, name: &'a str) -> Option<&'a str> {
        let before = name.strip_suffix(self.as_str())?;
        if before.is_empty() { Some(before) } else { before.strip_suffix('.') }
    }
}

impl FromStr for Domain {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.trim_end_matches('.').to_ascii_lowercase();
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let fits = |label: &str| !label.is_empty() && label.len() <= LABEL && label.chars().all(allowed);
        if name.len() > NAME || !name.split('.').all(fits) {
            return Err(format!(
                "{text:?} is not a valid domain name: expected dot-separated labels of letters, digits and '-'"
            ));
        }
        if name == "local" || name.ends_with(".local") {
            return Err(format!(
                "{text:?} is reserved for mDNS (RFC 6762), so resolvers do not send its queries to a DNS server"
            ));
        }
        Ok(Self(name))
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_a_domain() {
        for (text, name) in [("internal", "internal"), ("Lab.Example.", "lab.example"), ("x", "x")] {
            assert_eq!(text.parse::<Domain>().unwrap().as_str(), name);
        }
        let long = "a".repeat(64);
        for text in ["", ".", "a..b", "a b", "local", "x.LOCAL", "ü", long.as_str()] {
            assert!(text.parse::<Domain>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn what_is_in_it() {
        let domain = Domain::default();
        assert_eq!(domain.strip("web.internal"), Some("web"));
        assert_eq!(domain.strip("internal"), Some(""));
        assert_eq!(domain.strip("webinternal"), None);
        assert_eq!(domain.strip("web"), None);
    }
}
