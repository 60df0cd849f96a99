//! `restore --undo`: returns to the data that the stack's last restore has replaced.

use roster_client::{ConnectOptions, now, owners};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    text::clean,
};
use roster_model::time::Timestamp;
use roster_proto::wire::{self, volume_move::Phase};
use roster_views::time::ago;

use super::{finish, until_interrupted};
use crate::{cli::RestoreStack, console::confirmation::confirm, project::ownership, volumes::restore_progress};

pub(super) async fn run(args: &RestoreStack, options: &ConnectOptions) -> Result<Outcome, Error> {
    let stack = stack_name(args)?;
    let mut volumes = roster_client::volumes(options).await?;
    let request = wire::UndoRestoreRequest { stack: stack.clone(), dry_run: true, id: None };
    let last = volumes.undo_restore(request.clone()).await?.into_inner();
    write_out(&describe(&stack, &last))?;
    if args.dry_run {
        return Ok(Outcome::Done);
    }
    ownership::confirm_change(&roster_client::control(options).await?, owners::by_stack(&stack), options).await?;
    let is_done = last.phase() == Phase::Done;
    let effect = if is_done { "This restarts the stack, and keeps its present data." } else { "This cancels it." };
    confirm(&args.sure, effect)?;
    let request = wire::UndoRestoreRequest { dry_run: false, id: Some(last.id), ..request };
    let begun = volumes.undo_restore(request).await?.into_inner();
    if begun.id == last.id {
        return write_out(&format!("cancelled the restore of stack {stack}\n")).map(|()| Outcome::Done);
    }
    let undo = async {
        let status = restore_progress::follow(&mut volumes, &stack, begun.id).await?;
        finish(&stack, &status, args, options).await
    };
    until_interrupted(&restore_progress::all_or_nothing(&stack), undo).await
}

fn stack_name(args: &RestoreStack) -> Result<String, Error> {
    if let Some(name) = args.reading.options().project_name {
        return Ok(name);
    }
    match roster_compose::outline::outline(&args.files, &args.reading.options())? {
        Some(project) => Ok(project.name.to_string()),
        None => Err(Error::Usage("there is no Compose file here: name the stack with -p".to_owned())),
    }
}

fn describe(stack: &str, last: &wire::RestoreStatus) -> String {
    let age = ago(now(), Timestamp(last.began));
    if last.phase() != Phase::Done {
        return format!("A restore of stack {stack} began {age} ago, and has not replaced any data yet.\n");
    }
    let mut text = format!("Stack {stack} returns to the data that it had {age} ago:\n");
    for data in &last.data {
        let wire::DataLocation { volume, host_path, node } = data.location.clone().unwrap_or_default();
        let source = data.kept.as_deref().unwrap_or("it had none");
        text += &format!("    {}\n", clean(&format!("{volume}{host_path} on {node}: {source}")));
    }
    text
}
