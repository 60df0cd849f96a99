//! Diff of secrets and configs: shows whether their content changed, never the content itself.

use roster_model::{
    id::StackName,
    report::{FilePlan, ServiceAction},
    spec::FileMount,
};

use super::Fields;
use crate::state::ClusterState;

/// The stack's own secrets and configs that are created, updated or removed.
pub(in crate::plan) fn files(before: &ClusterState, after: &ClusterState, stack: &StackName) -> Vec<FilePlan> {
    let own = |state: &ClusterState| {
        let own = state.files.values().filter(|file| file.stack.as_ref() == Some(stack));
        own.map(|file| (file.id.clone(), file.revision.clone())).collect::<std::collections::BTreeMap<_, _>>()
    };
    let (mut was, is) = (own(before), own(after));
    let mut plans = Vec::new();
    for (file, revision) in is {
        match was.remove(&file) {
            None => plans.push(FilePlan { file, action: ServiceAction::Create }),
            Some(old) if old != revision => plans.push(FilePlan { file, action: ServiceAction::Update }),
            Some(_) => {}
        }
    }
    plans.extend(was.into_keys().map(|file| FilePlan { file, action: ServiceAction::Remove }));
    plans
}

/// `secrets./run/secrets/password: shop_password (0444), content 3f2a…`
pub(super) fn put_files(fields: &mut Fields, mounts: &[FileMount]) {
    for mount in mounts {
        let FileMount { file, revision, target, uid, gid, mode } = mount;
        let owner = if (*uid, *gid) == (0, 0) { String::new() } else { format!(", owner {uid}:{gid}") };
        let content = revision.get(..8).unwrap_or(revision);
        let value = format!("{} ({mode:04o}{owner}), content {content}", file.name);
        fields.insert(format!("{}s.{}", file.kind.as_str(), target.display()), value);
    }
}
