//! Parses `KEY=VALUE` arguments and completes driver options.

use std::collections::BTreeMap;
use std::ffi::OsStr;

use clap::builder::{PossibleValue, StringValueParser, TypedValueParser};
use model::option::{DriverOption, TABLE, Values};

use crate::error::Error;

/// Parses `KEY=VALUE` arguments. A bare `KEY` has an empty value. Fails if a key is repeated with a different value.
pub(crate) fn pairs(what: &'static str, texts: &[String]) -> Result<BTreeMap<String, String>, Error> {
    let mut found = BTreeMap::new();
    for text in texts {
        let invalid = |expected: String| Error::Value { what, text: text.clone(), expected };
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        if key.is_empty() {
            return Err(invalid("expected KEY=VALUE".into()));
        }

        if let Some(other) = found.insert(key.to_owned(), value.to_owned())
            && other != value
        {
            return Err(invalid(format!("{key} is already set to {other:?}")));
        }
    }
    Ok(found)
}

/// Value parser for `-o` that accepts any `KEY=VALUE` and offers the known options as completions.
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

        // Catch mistakes such as `-o parent eth0`. As in Docker, boolean options may omit the value.
        if TABLE.iter().any(|option| option.key == given && option.values != Values::Boolean) {
            let text = format!("option {given} requires a value, as in -o {given}=VALUE\n");
            return Err(clap::Error::raw(clap::error::ErrorKind::InvalidValue, text).with_cmd(command));
        }
        Ok(given)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(TABLE.iter().flat_map(values)))
    }
}

/// Returns an option's completions: `key=value` for each enumerated value, or just `key=`.
fn values(option: &DriverOption) -> Vec<PossibleValue> {
    let ends = match option.values {
        Values::Choice(words) => words,
        Values::Boolean => &["true", "false"],
        Values::Number(..) | Values::Text(_) => &[""],
    };
    ends.iter().map(|end| PossibleValue::new(format!("{}={end}", option.key)).help(option.help)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_parses_values_and_rejects_conflicts() {
        let read = |texts: &[&str]| pairs("option", &texts.iter().map(|t| (*t).to_owned()).collect::<Vec<_>>());
        let found = read(&["a=1", "b", "c=x=y", "a=1"]).unwrap();
        assert_eq!(found["a"], "1");
        assert_eq!((found["b"].as_str(), found["c"].as_str()), ("", "x=y"));
        assert!(read(&["=1"]).is_err());
        assert_eq!(read(&["a=1", "a=2"]).unwrap_err().to_string(), "invalid option \"a=2\": a is already set to \"1\"");
    }
}
