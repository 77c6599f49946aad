//! Polls for a condition in tests, with a timeout.
//!
//! A wait that times out prints what its last attempt saw: the output of each command that it ran, and the values and
//! errors that were passed to [`seen`].

use std::cell::RefCell;
use std::fmt::{Debug, Display};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The time limit for any condition. It is long enough for an emulated machine.
const TIMEOUT: Duration = Duration::from_secs(180);

/// The upper limit of the exponential backoff between polls.
const MAX_INTERVAL: Duration = Duration::from_millis(50);

thread_local! {
    /// What the last attempt of a wait has seen so far, or `None` at all other times.
    static OBSERVATIONS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Adds `observation` to the message of a wait that is about to time out.
pub(crate) fn report(observation: impl Display) {
    OBSERVATIONS.with_borrow_mut(|observations| {
        if let Some(observations) = observations {
            observations.push(observation.to_string());
        }
    });
}

/// Returns `value`, which a wait prints if it times out.
pub fn seen<T: Debug + ?Sized>(value: &T) -> &T {
    report(format_args!("{value:?}"));
    value
}

/// Calls `poll` until it returns a value.
///
/// # Panics
/// Panics with `description` after three minutes.
#[track_caller]
#[expect(clippy::panic, reason = "a timeout fails the test")]
pub fn wait_for<T>(description: &str, poll: impl FnMut() -> Option<T>) -> T {
    match poll_within(TIMEOUT, poll) {
        Ok(found) => found,
        Err(observations) => panic!("timed out waiting for condition: {description}\nlast seen: {observations}"),
    }
}

/// Calls `poll` until it returns a value. Fails with the observations of the last attempt.
fn poll_within<T>(timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Result<T, String> {
    let started = Instant::now();
    let mut interval = Duration::from_millis(1);
    while started.elapsed() < timeout {
        if let Some(found) = poll() {
            return Ok(found);
        }
        sleep(interval);
        interval = (interval * 2).min(MAX_INTERVAL);
    }

    OBSERVATIONS.set(Some(Vec::new()));
    let found = poll();
    let observations = OBSERVATIONS.take().unwrap_or_default();
    found.ok_or_else(|| observations.join("\n"))
}

/// Waits until `predicate` returns `true`.
///
/// # Panics
/// Panics with `description` after three minutes.
#[track_caller]
pub fn until(description: &str, mut predicate: impl FnMut() -> bool) {
    wait_for(description, || predicate().then_some(()));
}

/// Repeats `attempt` until it succeeds, and returns its result.
///
/// # Panics
/// Panics with `description` and the last error after three minutes.
#[track_caller]
pub fn until_ok<T, E: Debug>(description: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    wait_for(description, || attempt().inspect_err(|error| report(format_args!("{error:?}"))).ok())
}

/// Waits until `observe` returns `expected`.
///
/// # Panics
/// Panics with `description` and both values after three minutes.
#[track_caller]
pub fn until_eq<T: PartialEq<E> + Debug, E: Debug>(description: &str, expected: &E, mut observe: impl FnMut() -> T) {
    until(&format!("{description} (expected {expected:?})"), || seen(&observe()) == expected);
}

/// Waits until an expression is true. Panics with its source text, or with a description that precedes it, after three
/// minutes.
///
/// The message includes the value before each `==`, or before a final `is_ok`, `is_empty` or `contains`.
#[macro_export]
macro_rules! until {
    ($description:literal, $($condition:tt)+) => {
        $crate::until($description, || $crate::observed!([] [] $($condition)+))
    };
    ($($condition:tt)+) => {
        $crate::until(stringify!($($condition)+), || $crate::observed!([] [] $($condition)+))
    };
}

/// Passes an operand of a condition through [`seen`]. The brackets hold the tokens before the current operand, and
/// those of that operand so far.
#[doc(hidden)]
#[macro_export]
macro_rules! observed {
    ([$($before:tt)*] [$($operand:tt)*] $(,)?) => { $($before)* $($operand)* };
    ([$($before:tt)*] [] ! $($rest:tt)+) => { $crate::observed!([$($before)* !] [] $($rest)+) };
    ([$($before:tt)*] [$($operand:tt)+] && $($rest:tt)+) => {
        $crate::observed!([$($before)* $($operand)+ &&] [] $($rest)+)
    };
    ([$($before:tt)*] [$($operand:tt)+] || $($rest:tt)+) => {
        $crate::observed!([$($before)* $($operand)+ ||] [] $($rest)+)
    };
    ([$($before:tt)*] [$($operand:tt)+] == $($rest:tt)+) => {
        $crate::observed!([$($before)* *$crate::seen(&($($operand)+)) ==] [] $($rest)+)
    };
    ([$($before:tt)*] [$($operand:tt)+] .is_ok() $(,)?) => {
        $($before)* $crate::seen(&$($operand)+.err()).is_none()
    };
    ([$($before:tt)*] [$($operand:tt)+] .is_empty() $(,)?) => {
        $($before)* $crate::seen(&$($operand)+).is_empty()
    };
    ([$($before:tt)*] [$($operand:tt)+] .contains $arguments:tt $(,)?) => {
        $($before)* $crate::seen(&$($operand)+).contains $arguments
    };
    ([$($before:tt)*] [$($operand:tt)*] $next:tt $($rest:tt)*) => {
        $crate::observed!([$($before)*] [$($operand)* $next] $($rest)*)
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(mut condition: impl FnMut() -> bool) -> String {
        poll_within(Duration::ZERO, || condition().then_some(())).unwrap_err()
    }

    #[test]
    fn until_polls_until_condition_holds() {
        let mut polls = 0;
        crate::until!({
            polls += 1;
            polls == 3
        });
        assert_eq!(polls, 3);
    }

    #[test]
    fn timeout_reports_what_the_last_attempt_saw() {
        let attach = || Err::<(), _>("address in use");
        let names = || vec!["db"];
        assert_eq!(failure(|| observed!([] [] attach().is_ok())), r#"Some("address in use")"#);
        assert_eq!(failure(|| observed!([] [] names().len() == 1 && names().is_empty())), "1\n[\"db\"]");
        assert_eq!(failure(|| observed!([] [] !names().contains(&"db"))), r#"["db"]"#);

        let mut command = std::process::Command::new("echo");
        command.arg("starting");
        let mut command = Some(command);
        let output = failure(|| crate::command::run("host", command.take().unwrap()).unwrap().stdout.is_empty());
        assert!(output.starts_with("$ echo starting\nstarting\n"), "{output}");
    }
}
