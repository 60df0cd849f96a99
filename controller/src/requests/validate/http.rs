//! Validates `x-balance` and `x-route`.

use std::collections::BTreeMap;

use roster_model::spec::{Route, StackSpec};

use super::Problems;

impl Problems {
    pub(super) fn http(&mut self, stack: &StackSpec) {
        let mut by_host: BTreeMap<&str, Vec<&Route>> = BTreeMap::new();
        for (name, spec) in &stack.services {
            let problems = spec.proxy_problems();
            for (key, problem) in &problems {
                self.0.push(format!("services.{name}.{key}: {problem}"));
            }
            // Comparing the routes is quadratic, and there may be too many.
            if !problems.is_empty() {
                continue;
            }
            let at = format!("services.{name}.x-route");
            for route in &spec.routes {
                let earlier = by_host.entry(&route.host).or_default();
                self.fit(
                    &at,
                    route.check().and_then(|()| earlier.iter().try_for_each(|other| route.check_beside(other))),
                );
                earlier.push(route);
            }
        }
    }
}
