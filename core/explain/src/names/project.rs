//! A name means the service of the source's own Compose project, whatever else has it.

use super::destination::{Candidate, Destination};
use crate::context::RequestContext;
use crate::inventory::PathEnd;
use crate::lookup::containers;
use crate::report::{Cause, Step};

/// Corrects the `destination` that was found for `name`, if the service that `source` means by it cannot answer.
pub(super) fn prefer_own_service<'a>(
    cx: &RequestContext<'_>,
    source: &PathEnd<'_>,
    name: &str,
    mut destination: Destination<'a>,
) -> Destination<'a> {
    let members = containers::of_project(cx, source);
    let Some(own) = members.iter().find(|found| found.container.has_name(name)) else { return destination };

    let is_resolved = |candidate: &Candidate<'_>| !candidate.steps.is_empty();
    match &mut destination {
        // The application does get these addresses, and its user may even want that.
        Destination::Addresses(candidates) if candidates.iter().all(is_resolved) => {
            let Some(stopped) = own.stopped(cx) else { return destination };
            for candidate in candidates {
                let summary = format!("{}, so {name} leads to {} instead", stopped.summary, candidate.end.name);
                candidate.steps.insert(0, Step { summary, ..stopped.clone() }.warn(Cause::ContainerStopped));
            }
            destination
        }
        Destination::Addresses(candidates) if candidates.iter().any(|it| it.end.site == own.end(cx).site) => {
            destination
        }
        _ => match own.obstacle(cx).or_else(|| own.out_of_reach(cx, source, name)) {
            Some(step) => Destination::Missing(vec![step]),
            None => destination,
        },
    }
}
