//! `KEY=VALUE` arguments, and what the table of driver options gives to completions.

use crate::error::Error;
use clap::builder::{PossibleValue, StringValueParser, TypedValueParser};
use model::option::{DriverOption, TABLE};
use std::collections::BTreeMap;
use std::ffi::OsStr;

/// Reads `KEY=VALUE` (or `KEY`: an empty value). The same key twice with different values is an error.
pub(crate) fn pairs(what: &'static str, texts: &[String]) -> Result<BTreeMap<String, String>, Error> {
    let mut found = BTreeMap::new();
    for text in texts {
        let wrong = |expected: String| Error::Value { what, text: text.clone(), expected };
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        if key.is_empty() {
            return Err(wrong("expected KEY=VALUE".into()));
        }
        match found.insert(key.to_owned(), value.to_owned()) {
            Some(other) if other != value => return Err(wrong(format!("{key} is already set to {other:?}"))),
            _ => {}
        }
    }
    Ok(found)
}

/// Takes any `KEY=VALUE`, and tells completions the known ones.
#[derive(Debug, Clone)]
pub(crate) struct DriverOptionParser;

impl TypedValueParser for DriverOptionParser {
    type Value = String;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        let given = StringValueParser::new().parse_ref(command, argument, value)?;
        // `-o parent eth0`; a switch may stand alone, as with Docker.
        match TABLE.iter().find(|option| option.key == given && !option.is_boolean()) {
            Some(option) => {
                let text = format!("option {0} requires a value, as in -o {0}=VALUE\n", option.key);
                Err(clap::Error::raw(clap::error::ErrorKind::InvalidValue, text).with_cmd(command))
            }
            None => Ok(given),
        }
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(TABLE.iter().flat_map(values)))
    }
}

/// `key=` or, where the values are words, `key=word` for each.
fn values(option: &DriverOption) -> Vec<PossibleValue> {
    let words = option.values.contains('|');
    let ends: Vec<&str> = if words { option.values.split('|').collect() } else { vec![""] };
    ends.into_iter().map(|end| PossibleValue::new(format!("{}={end}", option.key)).help(option.help)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_of_text() {
        let read = |texts: &[&str]| pairs("option", &texts.iter().map(|t| (*t).to_owned()).collect::<Vec<_>>());
        let found = read(&["a=1", "b", "c=x=y", "a=1"]).unwrap();
        assert_eq!(found["a"], "1");
        assert_eq!((found["b"].as_str(), found["c"].as_str()), ("", "x=y"));
        assert!(read(&["=1"]).is_err());
        assert_eq!(read(&["a=1", "a=2"]).unwrap_err().to_string(), "invalid option \"a=2\": a is already set to \"1\"");
    }
}
