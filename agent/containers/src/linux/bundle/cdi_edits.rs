//! Converts the mounts and hooks of CDI specs for a bundle. No I/O.

use oci_spec::{
    OciSpecError,
    runtime::{Hook as OciHook, HookBuilder, Hooks, HooksBuilder, Mount as OciMount},
};

use super::mount;
use crate::cdi::{Hook, Mount, Stage};

pub(super) fn mounts(described: &[Mount]) -> Result<Vec<OciMount>, OciSpecError> {
    // A mount on a directory must come before one on something inside it.
    let mut described: Vec<&Mount> = described.iter().collect();
    described.sort_by_key(|mount| mount.container_path.components().count());
    let oci = |it: &Mount| {
        // The type of a bind mount in a CDI spec is ignored.
        let binds = it.options.iter().any(|option| matches!(option.as_str(), "bind" | "rbind"));
        let typ = it.kind.as_deref().filter(|_| !binds).unwrap_or("bind");
        mount(&it.container_path.to_string_lossy(), typ, Some(&it.host_path), it.options.clone())
    };
    described.into_iter().map(oci).collect()
}

pub(super) fn hooks(described: &[Hook]) -> Result<Option<Hooks>, OciSpecError> {
    if described.is_empty() {
        return Ok(None);
    }
    let of = |stage: Stage| -> Result<Vec<OciHook>, OciSpecError> {
        described.iter().filter(|hook| hook.hook_name == stage).map(hook).collect()
    };
    let hooks = HooksBuilder::default()
        .create_runtime([of(Stage::Prestart)?, of(Stage::CreateRuntime)?].concat())
        .create_container(of(Stage::CreateContainer)?)
        .start_container(of(Stage::StartContainer)?);
    hooks.build().map(Some)
}

fn hook(described: &Hook) -> Result<OciHook, OciSpecError> {
    let mut hook = HookBuilder::default().path(described.path.clone()).build()?;
    hook.set_args(Some(described.args.clone()).filter(|args| !args.is_empty()));
    hook.set_env(Some(described.env.clone()).filter(|env| !env.is_empty()));
    hook.set_timeout(described.timeout);
    Ok(hook)
}
