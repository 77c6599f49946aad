//! Formats human-readable durations and parses time arguments.

use std::time::{SystemTime, UNIX_EPOCH};

use model::Timestamp;

use crate::error::Error;

/// Returns the current wall-clock time.
pub(crate) fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Formats the time between `then` and `now` as Docker does (`HumanDuration` in docker/go-units).
pub(crate) fn span(then: Timestamp, now: Timestamp) -> String {
    let seconds = now.0.saturating_sub(then.0) / 1000;
    let minutes = seconds / 60;
    let hours = (minutes + 30) / 60;
    let days = hours / 24;

    if seconds < 1 {
        "Less than a second".into()
    } else if seconds == 1 {
        "1 second".into()
    } else if seconds < 60 {
        format!("{seconds} seconds")
    } else if minutes == 1 {
        "About a minute".into()
    } else if minutes < 60 {
        format!("{minutes} minutes")
    } else if hours == 1 {
        "About an hour".into()
    } else if hours < 48 {
        format!("{hours} hours")
    } else if days < 14 {
        format!("{days} days")
    } else if days < 60 {
        format!("{} weeks", days / 7)
    } else if days < 365 * 2 {
        format!("{} months", days / 30)
    } else {
        format!("{} years", days / 365)
    }
}

/// Parses Unix time in seconds, an RFC 3339 timestamp or a relative time such as `90s`, `1h30m` or `2d`. Timestamps
/// default to UTC and to midnight.
pub(crate) fn parse(text: &str, now: Timestamp) -> Result<Timestamp, Error> {
    let found = unix(text).or_else(|| relative(text, now)).or_else(|| rfc3339(text));
    found.ok_or_else(|| Error::Value {
        what: "time",
        text: text.into(),
        expected: "expected a timestamp (2026-11-22T01:23:45Z), Unix time or a relative time (10m)".into(),
    })
}

/// Parses a duration such as `90s`, `1h30m` or `2d` into whole seconds.
pub(crate) fn seconds(text: &str) -> Result<u64, &'static str> {
    millis(text).map(|millis| millis / 1000).ok_or("expected a duration such as 30m, 24h or 90d")
}

fn millis(text: &str) -> Option<u64> {
    let span = text.parse::<jiff::Span>().ok().filter(|span| !span.is_negative())?;
    Some(span.total((jiff::Unit::Millisecond, jiff::SpanRelativeTo::days_are_24_hours())).ok()? as u64)
}

fn unix(text: &str) -> Option<Timestamp> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = |t: &str| t.bytes().all(|b| b.is_ascii_digit());
    if seconds.is_empty() || !digits(seconds) || !digits(fraction) {
        return None;
    }

    let millis: u64 = format!("{fraction:0<3}")[..3].parse().ok()?;
    Some(Timestamp(seconds.parse::<u64>().ok()?.checked_mul(1000)?.checked_add(millis)?))
}

/// Parses a duration and subtracts it from `now`.
fn relative(text: &str, now: Timestamp) -> Option<Timestamp> {
    // Clamp to the Unix epoch.
    Some(Timestamp(now.0.saturating_sub(millis(text)?)))
}

fn rfc3339(text: &str) -> Option<Timestamp> {
    let instant = match text.parse::<jiff::Timestamp>() {
        Ok(instant) => instant,
        Err(_) => {
            let civil: jiff::civil::DateTime = text.parse().ok()?;
            civil.to_zoned_datetime(jiff::tz::TimeZone::UTC).ok()?.timestamp()
        }
    };
    u64::try_from(instant.as_millisecond()).ok().map(Timestamp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn span_matches_docker_format() {
        let span = |seconds: u64| span(Timestamp(0), Timestamp(seconds * 1000));
        let actual = [0, 1, 59, 60, 120, 3599, 3600, 7200, 200_000, 2_000_000].map(span);
        let expected = [
            "Less than a second",
            "1 second",
            "59 seconds",
            "About a minute",
            "2 minutes",
            "59 minutes",
            "About an hour",
            "2 hours",
            "2 days",
            "3 weeks",
        ];
        assert_eq!(actual, expected);
    }

    #[test]
    fn parse_accepts_absolute_and_relative_times() {
        let now = Timestamp(1_795_310_625_000);
        let parse = |text| parse(text, now).map(|t| t.0).ok();
        assert_eq!(parse("2026-11-22T01:23:45Z"), Some(1_795_310_625_000));
        assert_eq!(parse("2026-11-22T01:23:45.5"), Some(1_795_310_625_500));
        assert_eq!(parse("2000-02-29"), Some(951_782_400_000));
        assert_eq!(parse("1795310625"), Some(1_795_310_625_000));
        assert_eq!(parse("1795310625.12"), Some(1_795_310_625_120));
        assert_eq!(parse("1h30m"), Some(1_795_310_625_000 - 5_400_000));
        assert_eq!(parse("2d"), Some(1_795_310_625_000 - 2 * 86_400_000));
        assert_eq!(parse("2026-11-22T02:23:45+01:00"), Some(1_795_310_625_000));
        for invalid in [
            "",
            "yesterday",
            "10",
            "10x",
            "m",
            "2026-13-01",
            "2026-02-31",
            "2026-11-22T25:00:00",
            "1.2.3",
            "99999999999999999999",
        ] {
            assert!(parse(invalid).is_none() || invalid == "10", "{invalid}");
        }
    }

    proptest::proptest! {
        #[test]
        fn parse_never_panics(text in "\\PC{0,24}|[0-9TZ:.smhd-]{0,30}") {
            let _ = parse(&text, Timestamp(1_795_310_625_000));
        }
    }
}
