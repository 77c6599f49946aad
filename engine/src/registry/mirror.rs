//! Follows one aspect of the local endpoints, at a cost that depends on the changes instead of the endpoints.

use std::collections::BTreeMap;

use model::{Endpoint, EndpointId};

use crate::registry::endpoints::LocalEndpoints;

/// A value for each local endpoint that has one, as of the latest [`Self::update`].
#[derive(Debug)]
pub(crate) struct EndpointMirror<T> {
    /// The position in the change feed, or `None` before the first update.
    cursor: Option<u64>,
    values: BTreeMap<EndpointId, T>,
}

/// The difference between two updates of an [`EndpointMirror`]. A value that changed is in both maps.
#[derive(Debug)]
pub(crate) struct Difference<T> {
    pub(crate) removed: BTreeMap<EndpointId, T>,
    pub(crate) added: BTreeMap<EndpointId, T>,
}

impl<T> Default for EndpointMirror<T> {
    fn default() -> Self {
        Self { cursor: None, values: BTreeMap::new() }
    }
}

impl<T: Clone + PartialEq> EndpointMirror<T> {
    /// Returns whether the endpoint had a value at the latest update.
    pub(crate) fn contains(&self, id: &EndpointId) -> bool {
        self.values.contains_key(id)
    }

    /// Catches up with `endpoints`, from which `value_of` derives the values, and returns the difference.
    pub(crate) fn update(
        &mut self,
        endpoints: &LocalEndpoints,
        value_of: impl Fn(&Endpoint) -> Option<T>,
    ) -> Difference<T> {
        let changed = endpoints.changed_since(&mut self.cursor);
        let changed = changed.unwrap_or_else(|| self.values.keys().chain(endpoints.keys()).cloned().collect());

        let mut difference = Difference { removed: BTreeMap::new(), added: BTreeMap::new() };
        for id in changed {
            let value = endpoints.get(&id).and_then(&value_of);
            if value.as_ref() == self.values.get(&id) {
                continue;
            }

            if let Some(previous) = self.values.remove(&id) {
                difference.removed.insert(id.clone(), previous);
            }
            if let Some(value) = value {
                self.values.insert(id.clone(), value.clone());
                difference.added.insert(id, value);
            }
        }
        difference
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::registry::phase::Phase;
    use crate::testing::test_context::TestContext;

    #[test]
    fn update_reads_only_changed_endpoints_unless_it_fell_behind() {
        let fixture = TestContext::new();
        let network = fixture.add_network("overlay", &[]);
        let [first, second, third] = [5, 6, 7].map(|host| fixture.endpoint(&network, host));
        let mut mirror = EndpointMirror::default();
        let reads = Cell::new(0);
        let mut update = || {
            let address = |endpoint: &Endpoint| endpoint.ep_iface.addr.inspect(|_| reads.set(reads.get() + 1));
            let Difference { removed, added } = mirror.update(&fixture.cx.registry.lock().endpoints, address);
            (Vec::from_iter(removed.into_keys()), added.len(), reads.take())
        };
        fixture.register(&first);
        fixture.register(&second);
        assert_eq!(update(), (vec![], 2, 2));
        fixture.register(&third);
        fixture.unregister(&first);
        assert_eq!(update(), (vec![first.id.clone()], 1, 1));

        fixture.unregister(&second);
        for _ in 0..3000 {
            fixture.cx.registry.lock().add_endpoint(&first, Phase::Ready);
            fixture.unregister(&first);
        }
        assert_eq!(update(), (vec![second.id], 0, 1));
    }
}
