//! Wire conversions for `depends_on`.

use std::collections::BTreeMap;

use roster_model::{
    cause::{Never, Unmet},
    id::ServiceName,
    spec::{Condition, Dependency},
};

use super::{ConvertError, cause::last, enumeration, name, twin_enum};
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
    map.into_iter().map(dependency).collect()
}

impl From<Unmet> for wire::cause::Unmet {
    fn from(unmet: Unmet) -> Self {
        use wire::cause::{NoHealthcheck, unmet::Never as Wire};
        Self {
            service: unmet.service.into(),
            condition: wire::dependency::Condition::from(unmet.condition).into(),
            never: unmet.never.map(|never| match never {
                Never::NoHealthcheck => Wire::NoHealthcheck(NoHealthcheck {}),
                Never::Ended { last } => Wire::Ended((*last).into()),
            }),
        }
    }
}

/// Converts unmet dependencies, whose causes may nest at most `depth` levels deep.
pub(super) fn unmet(list: Vec<wire::cause::Unmet>, depth: usize) -> Result<Vec<Unmet>, ConvertError> {
    use wire::cause::unmet::Never as Wire;
    let unmet = |unmet: wire::cause::Unmet| {
        Ok(Unmet {
            service: name("service", &unmet.service)?,
            condition: enumeration::<wire::dependency::Condition, _>("condition", unmet.condition)?,
            never: match unmet.never {
                None => None,
                Some(Wire::NoHealthcheck(_)) => Some(Never::NoHealthcheck),
                Some(Wire::Ended(cause)) => Some(Never::Ended { last: last(Some(Box::new(cause)), depth)? }),
            },
        })
    };
    list.into_iter().map(unmet).collect()
}
