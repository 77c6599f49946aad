//! Provides what the selected tests need, and leaves out only those whose needs this machine cannot meet.

use std::collections::{BTreeMap, BTreeSet};

use super::needs::Need;
use super::runner::Runner;
use super::suite::{Kind, Suite};
use super::summary::LeftOut;
use crate::error::Error;
use crate::progress;

/// The needs of one run.
#[derive(Default)]
pub(super) struct Preparation {
    /// Each need that was tried, with the reason if it is unmet.
    tried: BTreeMap<Need, Option<String>>,
    /// The needs of the tests that will run.
    used: BTreeSet<Need>,
    pub(super) left_out: LeftOut,
}

impl Preparation {
    /// Installs `needs` in their order, and returns the first that is unmet with the reason. None is tried twice.
    pub(super) fn first_unmet(&mut self, needs: &BTreeSet<Need>) -> Option<(Need, String)> {
        for need in needs {
            if let Some(reason) = self.tried.entry(*need).or_insert_with(|| install(*need)) {
                return Some((*need, reason.clone()));
            }
        }
        None
    }

    /// Returns whether this machine can run any system test.
    pub(super) fn has_lab(&mut self) -> bool {
        self.first_unmet(&[Need::Lab].into()).is_none()
    }

    /// Narrows the suites to the tests that can run, and installs and builds what those need.
    ///
    /// Fails if no test is selected, or if one of our own products does not build.
    pub(super) fn queues(&mut self, runner: &Runner, queues: Vec<Vec<Suite>>) -> Result<Vec<Vec<Suite>>, Error> {
        let mut prepared = Vec::new();
        for queue in queues {
            let mut suites = Vec::new();
            for suite in queue {
                suites.extend(self.suite(runner, suite)?);
            }
            prepared.push(suites);
        }
        if prepared.iter().all(Vec::is_empty) && self.left_out.is_empty() {
            return Err(super::no_tests());
        }

        progress::phase("Building the products under test", || runner.build.provide(&self.used))?;
        Ok(prepared)
    }

    /// Returns the part of a suite that can run, or `None` if no test remains.
    fn suite(&mut self, runner: &Runner, mut suite: Suite) -> Result<Option<Suite>, Error> {
        if matches!(suite.kind, Kind::Doctests) {
            return Ok(Some(suite));
        }

        let mut runnable = Vec::new();
        let mut unmet = BTreeSet::new();
        for test in runner.list(&suite)? {
            match self.first_unmet(&test.needs()) {
                Some((need, reason)) => {
                    self.left_out.add(&test.name, &reason);
                    unmet.insert(need);
                }
                None => runnable.push(test),
            }
        }
        if runnable.is_empty() {
            return Ok(None);
        }

        if let Err(error) = suite.install() {
            let reason = warn(format!("failed to prepare the suite \"{}\": {error}", suite.name));
            for test in runnable {
                self.left_out.add(&test.name, &reason);
            }
            return Ok(None);
        }

        for need in unmet {
            suite.filter = format!("({}) & not ({})", suite.filter, need.filter());
        }
        for test in runnable {
            suite.needs.extend(test.needs());
        }
        self.used.extend(&suite.needs);
        suite.with_variant().map(Some)
    }
}

/// Installs a need, and returns the reason if that fails.
fn install(need: Need) -> Option<String> {
    let error = need.install().err()?;
    Some(warn(error.to_string()))
}

/// Prints a reason at once, so that the user need not wait for the summary to learn of it.
fn warn(reason: String) -> String {
    progress::print(&format!("warning: some tests cannot run here: {reason}"));
    reason
}
