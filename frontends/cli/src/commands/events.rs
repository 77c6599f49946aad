//! `trunkline events`.

use std::time::Duration;

use api::call;
use model::view::Event;

use crate::error::Error;
use crate::output;
use crate::output::filter::{Filtered, Filters};
use crate::output::{TableOrJson, clock};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Keep streaming new events (the default unless `--until` is set)
    #[arg(long, conflicts_with = "until")]
    follow: bool,
    /// Show events since this time: a timestamp such as `2026-11-22T01:23:45Z`, Unix time in seconds, or a relative
    /// time such as `10m`
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Stop at this time: `now` or any format that `--since` accepts
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Filter the events (see "Filter keys" in `--help`)
    #[arg(short, long, value_name = "KEY=VALUE")]
    filter: Vec<String>,
    /// Output format; both formats print one event per line
    #[arg(long, default_value = "table")]
    format: TableOrJson,
}

impl Filtered for Event {
    const KEYS: &'static [&'static str] = &["object", "action", "id", "name", "network", "sandbox"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "object" => self.object == value || output::object_name(&self.object) == value,
            "action" => self.action == value,
            "id" => self.id.starts_with(value),
            "name" => self.name == value,
            object => {
                (self.object == object && self.name == value)
                    || self.attributes.get(object).is_some_and(|attribute| attribute == value)
            }
        }
    }
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let now = clock::now();
    let filters = Filters::parse::<Event>(&args.filter)?;
    let since = args.since.as_ref().map(|text| clock::parse(text, now)).transpose()?;
    let until = match args.until.as_deref() {
        None => None,
        Some("now") => Some(now),
        Some(text) => Some(clock::parse(text, now)?),
    };

    let follow = args.follow || until.is_none_or(|until| until > now);
    let limit = match until {
        Some(until) if follow => Some(Duration::from_millis(until.0 - now.0)),
        _ => None,
    };

    let mut outcome = Ok(());
    session.daemon()?.lines(&call::events(since, follow), limit, |event: Event| {
        if until.is_none_or(|until| event.time <= until) && filters.pass(&event) {
            outcome = match args.format {
                TableOrJson::Table => output::line(&text(&event)),
                TableOrJson::Json => output::json_line(&event),
            };
        }
        outcome.is_ok()
    })?;
    outcome?;
    Ok(0)
}

/// Formats an event in the style of `docker events`.
fn text(event: &Event) -> String {
    let Event { time, object, action, id, name, attributes, .. } = event;
    let mut details: Vec<String> =
        attributes.iter().map(|(key, value)| format!("{}={value}", attribute_name(key))).collect();
    if !name.is_empty() {
        details.push(format!("name={name}"));
    }
    format!("{time} {} {action} {id} ({})", output::object_name(object), details.join(", "))
}

/// Translates the API's name for an attribute into the word that users know.
fn attribute_name(key: &str) -> &str {
    match key {
        "endpoints" => "containers",
        "sandbox" => "netns",
        "vtep" => "address",
        _ => key,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_formats_like_docker_and_matches_filters() {
        let event = Event {
            time: model::Timestamp(0),
            object: "endpoint".into(),
            action: "connect".into(),
            id: "abc".into(),
            name: "web".into(),
            attributes: [("network".to_owned(), "mcv".to_owned())].into(),
        };
        assert_eq!(text(&event), "1970-01-01T00:00:00.000Z container connect abc (network=mcv, name=web)");
        assert!(event.matches("network", "mcv"));
        assert!(!event.matches("network", "web"));
        assert!(event.matches("object", "endpoint"));
        assert!(event.matches("object", "container"));
    }
}
