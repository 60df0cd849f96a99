//! `down`: removes the project's stack, or some of its services.

mod images;

use roster_client::{ConnectOptions, owners};
use roster_compose::outline::{self, Outline, outline};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice, service_list,
};

use super::remove;
use crate::{
    cli::{DownStack, Rm, Stop, Waiting},
    commands::containers::start_stop,
    project::ownership::{self, Script},
};

pub(crate) async fn run(args: DownStack, options: &ConnectOptions) -> Result<Outcome, Error> {
    // Before the removal, so that a mistake in the file changes nothing.
    let images = images::select(&args)?;
    let outcome = remove_services(args, options).await?;
    if outcome == Outcome::Done {
        images::remove_unused(images, options).await?;
    }
    Ok(outcome)
}

async fn remove_services(args: DownStack, options: &ConnectOptions) -> Result<Outcome, Error> {
    let compose = args.reading.options();
    let (stack, file) = match (&compose.project_name, outline(&args.files, &compose)) {
        (Some(name), file) => (name.clone(), file.ok().flatten()),
        (None, file) => {
            let missing =
                || Error::Usage("cannot read a Compose file: name one with -f, or the stack with -p".to_owned());
            let file = file?.ok_or_else(missing)?;
            (file.name.to_string(), Some(file))
        }
    };
    let client = roster_client::control(options).await?;
    let mut deployed = service_list::listed(&client, false).await?;
    deployed.retain(|view| view.id.stack.as_str() == stack);
    let mut targets = Vec::new();
    for service in &args.services {
        let service = &file.as_ref().map_or_else(|| service.clone(), |file| file.normalize(service));
        if deployed.iter().any(|view| view.id.name.as_str() == service) {
            targets.push(format!("{stack}/{service}"));
        } else if !has_service(file.as_ref(), service) {
            return Err(Error::NotFound(format!("stack {stack} has no service {service}: `rctl services` lists them")));
        }
    }
    if args.services.is_empty()
        && (!deployed.is_empty() || args.volumes && remove::has_left_volumes(&stack, options).await?)
    {
        targets.push(format!("{stack}/"));
    }
    if targets.is_empty() {
        notice::note(&format!("there is nothing to remove in stack {stack}"));
        return Ok(Outcome::Done);
    }
    // The name may come from the directory, which another project can have too.
    let project = match outline::directory(&args.files, &compose) {
        Some(directory) => Some(ownership::identify_project(&directory).await.0),
        None => None,
    };
    let selected = if args.volumes { owners::for_apply(&stack) } else { owners::by_stack(&stack) };
    let warnings = owners::warnings(&client, selected, project.as_deref()).await?;
    ownership::confirm(&warnings, Some(&stack), Script::Refused, options.assume_yes)?;
    if args.timeout.is_some() && !deployed.is_empty() {
        start_stop::stop(Stop { time: args.timeout, targets: targets.clone() }, options).await?;
    }
    remove::run(Rm { targets, volumes: args.volumes, force: false, stop: false, waiting: Waiting::default() }, options)
        .await
}

fn has_service(file: Option<&Outline>, service: &str) -> bool {
    file.is_some_and(|file| file.services.contains_key(service))
}
