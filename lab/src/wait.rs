//! Waiting in tests: always with a limit, and with words for what did not come.

use std::thread::sleep;
use std::time::{Duration, Instant};

/// Longer than anything takes that a test waits for, even in an emulated machine.
const PATIENCE: Duration = Duration::from_secs(180);

/// The longest pause between two looks; the first ones are shorter.
const PAUSE: Duration = Duration::from_millis(50);

/// Waits until there is something, and returns it. After three minutes the test fails with `what`.
///
/// # Panics
/// Nothing came.
#[track_caller]
pub fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let (begun, mut pause) = (Instant::now(), Duration::from_millis(1));
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(begun.elapsed() < PATIENCE, "timed out waiting for condition: {what}");
        sleep(pause);
        pause = (pause * 2).min(PAUSE);
    }
}

/// Waits until something is so. After three minutes the test fails with `what`; the macro of this name takes the
/// condition's own text for that.
///
/// # Panics
/// It is not so.
#[track_caller]
pub fn until(what: &str, mut so: impl FnMut() -> bool) {
    wait_for(what, || so().then_some(()));
}

/// Waits until a condition holds, which is looked at again and again.
#[macro_export]
macro_rules! until {
    ($condition:expr $(,)?) => {
        $crate::until(stringify!($condition), || $condition)
    };
}

#[cfg(test)]
mod tests {
    #[test]
    fn it_looks_until_it_is_so() {
        let mut looks = 0;
        crate::until!({
            looks += 1;
            looks == 3
        });
        assert_eq!(looks, 3);
    }
}
