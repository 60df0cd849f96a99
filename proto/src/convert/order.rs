//! Wire conversions for `depends_on`.

use std::collections::BTreeMap;

use roster_model::{
    collect::CollectBTree,
    id::ServiceName,
    spec::{Condition, Dependency},
};

use super::{ConvertError, enumeration, name, twin_enum};
use crate::wire;

twin_enum!(wire::dependency::Condition, Condition, "condition", {
    Started <=> Started, Healthy <=> Healthy, Completed <=> Completed,
});

impl From<Dependency> for wire::Dependency {
    fn from(dependency: Dependency) -> Self {
        Self {
            condition: wire::dependency::Condition::from(dependency.condition).into(),
            restart: dependency.restart,
            optional: !dependency.required,
        }
    }
}

pub(super) fn dependencies(
    map: BTreeMap<String, wire::Dependency>,
) -> Result<BTreeMap<ServiceName, Dependency>, ConvertError> {
    let dependency = |(key, dependency): (String, wire::Dependency)| {
        let condition = enumeration::<wire::dependency::Condition, _>("condition", dependency.condition)
            .map_err(|error| error.within(&format!("depends_on.{key}")))?;
        let dependency = Dependency { condition, restart: dependency.restart, required: !dependency.optional };
        Ok((name("depends_on", &key)?, dependency))
    };
    map.into_iter().map(dependency).try_collect_map()
}
