//! `x-snapshots` of a volume.

use roster_model::spec::SnapshotPolicy;

use super::{
    context::{Context, Fields},
    keys::SNAPSHOTS,
    typos::nearest,
    yaml::{Entry, Value},
};

const KEY: &str = "x-snapshots";

/// `is_own_directory`: the volume is not external, and has no `driver_opts`.
pub(super) fn read(context: &mut Context<'_>, volume: &Fields<'_>, is_own_directory: bool) -> Option<SnapshotPolicy> {
    for entry in volume.extensions().filter(|entry| entry.key != KEY && nearest(&entry.key, [KEY]).is_some()) {
        context
            .warning(entry.key_span, format!("`{}` is ignored by Roster", entry.key))
            .help(format!("did you mean `{KEY}`?"));
    }
    let entry = volume.extensions().find(|entry| entry.key == KEY)?;
    if !is_own_directory {
        let help = "set it in the file that creates the volume, or use the file server's own snapshots";
        context.error(entry.key_span, format!("`{KEY}` cannot be used with `external` or `driver_opts`")).help(help);
        return None;
    }
    let policy = match &entry.value.value {
        Value::Mapping(_) => long_form(context, entry)?,
        _ => SnapshotPolicy::new(context.duration(&entry.value, KEY)?),
    };
    if let Err(rule) = policy.check() {
        context.error(entry.value.span, format!("`{KEY}` is out of range")).help(rule);
    }
    Some(policy)
}

fn long_form(context: &mut Context<'_>, entry: &Entry) -> Option<SnapshotPolicy> {
    let fields = context.fields(&entry.value, &SNAPSHOTS)?;
    let Some(every) = fields.get("every") else {
        context.error(entry.key_span, format!("`{KEY}` has no `every`")).help("set the interval: `every: 1h`");
        return None;
    };
    let mut policy = SnapshotPolicy::new(context.duration(every, "every")?);
    if let Some(node) = fields.get("keep") {
        policy.keep = context.integer(node, "keep", SnapshotPolicy::KEEP)?.try_into().ok()?;
    }
    if let Some(node) = fields.get("max_pause") {
        policy.max_pause = context.duration(node, "max_pause")?;
    }
    Some(policy)
}

/// Warns of the key in a service or a mount, whose author would believe that the data is protected.
pub(super) fn warn_if_misplaced(context: &mut Context<'_>, fields: &Fields<'_>) {
    if let Some(entry) = fields.extensions().find(|entry| entry.key == KEY) {
        let help = "move it to the volume's entry below the top-level `volumes`";
        context.warning(entry.key_span, format!("`{KEY}` has no effect here")).help(help);
    }
}
