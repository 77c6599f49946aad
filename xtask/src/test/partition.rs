//! Divides a run among several machines.

use std::str::FromStr;

/// One of `count` parts, which together run every test once. The first has the `number` 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Partition {
    number: usize,
    count: usize,
}

impl Partition {
    pub(super) fn is_first(self) -> bool {
        self.number == 1
    }

    /// Returns the argument with which nextest selects this part of a suite's tests.
    pub(super) fn nextest_argument(self) -> String {
        format!("--partition=hash:{}/{}", self.number, self.count)
    }

    /// Deals the suites of all queues to the parts in turn, and keeps those of this part.
    pub(super) fn keep_suites<T>(self, queues: Vec<Vec<T>>) -> Vec<Vec<T>> {
        let mut position = 0;
        let mut kept = Vec::new();
        for queue in queues {
            let mut suites = Vec::new();
            for suite in queue {
                if position % self.count + 1 == self.number {
                    suites.push(suite);
                }
                position += 1;
            }
            kept.push(suites);
        }
        kept
    }
}

impl FromStr for Partition {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = "expected a part and the number of parts, such as 1/4";
        let (number, count) = text.split_once('/').ok_or(invalid)?;
        let number = number.parse().map_err(|_| invalid)?;
        let count = count.parse().map_err(|_| invalid)?;
        if (1..=count).contains(&number) { Ok(Self { number, count }) } else { Err(invalid) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_suite_is_in_one_part_and_stays_in_its_queue() {
        let part = |text: &str| text.parse::<Partition>().unwrap().keep_suites(vec![vec!['a'], vec!['b', 'c', 'd']]);
        assert_eq!(part("1/2"), [vec!['a'], vec!['c']]);
        assert_eq!(part("2/2"), [vec![], vec!['b', 'd']]);
    }

    #[test]
    fn part_must_exist() {
        for text in ["0/2", "3/2", "1/0", "1", "a/b"] {
            assert!(text.parse::<Partition>().is_err(), "{text}");
        }
    }
}
