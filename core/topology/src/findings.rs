//! Attaches findings to the objects that they concern.

use model::{HostId, Subject, view};

use crate::map::{Finding, Topology};

impl Topology {
    /// Attaches the findings of the host `reporter`, skipping those that it has already reported.
    ///
    /// A finding whose object is not in the topology is attached to the reporting host, so that none is lost.
    /// Warnings have a list of their own.
    pub fn add_findings(&mut self, reporter: &HostId, findings: &[view::Finding]) {
        for view::Finding { code, object, name, problem, hint } in findings.iter().cloned() {
            let finding = Finding { code, object, name, problem, hint, reported_by: vec![reporter.clone()] };
            if code.is_warning() {
                add_unique(&mut self.warnings, finding);
                continue;
            }

            let mut lists = self.findings_of_subject(reporter, &finding);
            if lists.is_empty() {
                lists =
                    self.hosts.iter_mut().filter(|host| host.id == *reporter).map(|host| &mut host.findings).collect();
            }

            for list in lists {
                add_unique(list, finding.clone());
            }
        }
    }

    /// Returns the lists of findings of all objects that match the finding's object type and name.
    fn findings_of_subject(&mut self, reporter: &HostId, finding: &Finding) -> Vec<&mut Vec<Finding>> {
        let name = finding.name.as_str();
        match finding.object {
            Subject::Endpoint => self
                .endpoints
                .iter_mut()
                .filter(|endpoint| endpoint.host == *reporter && endpoint.name == name)
                .map(|endpoint| &mut endpoint.findings)
                .collect(),
            Subject::Network | Subject::Overlay | Subject::Pool => self
                .networks
                .iter_mut()
                .filter(|network| network.name == name)
                .map(|network| &mut network.findings)
                .collect(),
            Subject::Parent | Subject::Link => self
                .hosts
                .iter_mut()
                .filter(|host| host.id == *reporter)
                .flat_map(|host| &mut host.interfaces)
                .filter(|interface| interface.name == name)
                .map(|interface| &mut interface.findings)
                .collect(),
            Subject::Host | Subject::Member => {
                self.hosts.iter_mut().filter(|host| host.name == name).map(|host| &mut host.findings).collect()
            }
            Subject::Store | Subject::Record | Subject::Claim => vec![&mut self.store.findings],
            _ => Vec::new(),
        }
    }
}

impl Finding {
    fn is_same_problem(&self, other: &Self) -> bool {
        self.code == other.code && self.name == other.name && self.problem == other.problem
    }
}

/// Adds a finding to `list`. If other hosts have reported the same problem, adds only the reporters.
fn add_unique(list: &mut Vec<Finding>, finding: Finding) {
    let Some(known) = list.iter_mut().find(|known| known.is_same_problem(&finding)) else {
        list.push(finding);
        return;
    };

    for reporter in finding.reported_by {
        if !known.reported_by.contains(&reporter) {
            known.reported_by.push(reporter);
        }
    }
}
