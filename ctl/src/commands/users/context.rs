//! `context ls|use|show|set|rm`.

use std::path::PathBuf;

use roster_client::{
    ConnectOptions, Endpoint, Variables,
    context::{Config, Context, LOCAL},
    now,
};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    text,
};
use roster_tls::Identity;
use roster_views::{access::ContextView, time::ago_or_ahead};

use crate::{
    cli::{Context as Command, Listing, Output},
    commands::cluster,
    console::listing::{print, print_listing},
    render::table::{Cell, Table},
};

pub(crate) async fn run(args: Command, options: ConnectOptions) -> Result<Outcome, Error> {
    match args {
        Command::Ls(listing) => list(&listing)?,
        Command::Use { name } => {
            let mut config = Config::load()?;
            if name != LOCAL {
                config.get(&name)?;
            }
            config.current = Some(name.clone()).filter(|name| name != LOCAL);
            config.store()?;
            write_out(&format!("rctl uses {name} from now on.\n"))?;
            warn(&options.variables, &name);
        }
        Command::Show { name, output } => show(name, &output)?,
        Command::Set { name, at, from, ssh_config, refresh, select } => {
            set(name, at, from, ssh_config, refresh, select, options).await?;
        }
        Command::Rm { name } => {
            let mut config = Config::load()?;
            config.forget(&name)?;
            config.store()?;
            write_out(&format!("deleted {name}\n"))?;
        }
    }
    Ok(Outcome::Done)
}

fn view(name: &str, context: &Context, config: &Config) -> Result<ContextView, Error> {
    let mut view = ContextView {
        name: name.to_owned(),
        current: config.current.as_deref() == Some(name),
        endpoints: context.endpoints.clone(),
        credentials: match &context.credentials {
            Some(file) => Some(Config::directory()?.join(file)),
            None => None,
        },
        ssh_config: context.ssh_config.clone(),
        cluster: None,
        user: None,
        role: None,
        expires: None,
        problem: None,
        expires_in: String::new(),
    };
    let Some(path) = &view.credentials else { return Ok(view) };
    match Identity::read(path).map(|found| found.map(|identity| (identity.certificate(), identity))) {
        Ok(Some((Ok(certificate), identity))) => {
            view.cluster = Some(identity.cluster.clone());
            view.user = Some(certificate.subject.name.clone());
            view.role = Some(certificate.subject.role.to_string());
            view.expires = Some(certificate.expires.to_string());
            view.expires_in = ago_or_ahead(now(), certificate.expires);
            if view.endpoints.is_empty() {
                view.endpoints = identity.controllers;
            }
        }
        Ok(Some((Err(error), _))) => view.problem = Some(error.to_string()),
        Ok(None) => view.problem = Some(format!("{} does not exist", path.display())),
        Err(error) => view.problem = Some(error.to_string()),
    }
    Ok(view)
}

/// Warns if an environment variable overrides the current context.
fn warn(variables: &Variables, in_use: &str) {
    if let Some(warning) = variables.override_warning(in_use) {
        anstream::eprintln!("{}", text::problem(&format!("warning: {warning}")));
    }
}

fn list(listing: &Listing) -> Result<(), Error> {
    let config = Config::load()?;
    let views = config.contexts.iter().map(|(name, context)| view(name, context, &config));
    let views = views.collect::<Result<Vec<_>, _>>()?;
    crate::console::listing::note_if_empty(listing, &views, "no contexts; `rctl context set` adds one");
    print_listing(listing, views, |view| view.clone(), |views, _| table(views))?;
    if let Some(in_use) = &config.current {
        warn(&Variables::read(), in_use);
    }
    Ok(())
}

fn table(views: &[ContextView]) -> Table {
    let mut table = Table::new(["", "CONTEXT", "CLUSTER", "USER", "ROLE", "EXPIRES", "ENDPOINTS"]);
    for view in views {
        let or_dash = |text: &Option<String>| Cell::from(text.clone().unwrap_or_else(|| "-".to_owned()));
        let expires = match &view.problem {
            Some(problem) => problem.clone(),
            None if view.expires_in.is_empty() => "-".to_owned(),
            None => view.expires_in.clone(),
        };
        table.row([
            if view.current { "*" } else { "" }.into(),
            view.name.clone().into(),
            or_dash(&view.cluster),
            or_dash(&view.user),
            or_dash(&view.role),
            expires.into(),
            view.endpoints.join(", ").into(),
        ]);
    }
    table
}

fn show(name: Option<String>, output: &Output) -> Result<(), Error> {
    let config = Config::load()?;
    let Some(name) = name.or_else(|| config.current.clone()).filter(|name| name != LOCAL) else {
        return write_out(&format!("{LOCAL}: this host's controller, at {}\n", roster_client::LOCAL_ENDPOINT));
    };
    let view = view(&name, config.get(&name)?, &config)?;
    print(output.output, || &view, |_| table(std::slice::from_ref(&view)))
}

async fn set(
    name: String,
    at: Vec<String>,
    from: Option<PathBuf>,
    ssh_config: Option<PathBuf>,
    refresh: bool,
    select: bool,
    options: ConnectOptions,
) -> Result<(), Error> {
    let mut config = Config::load()?;
    let known = config.contexts.contains_key(&name);
    if !known && at.is_empty() && from.is_none() {
        return Err(Error::Usage(format!(
            "there is no context {name:?} yet: give its credentials with --from, or its endpoints with --at"
        )));
    }
    for endpoint in &at {
        endpoint.parse::<Endpoint>().map_err(|error| Error::Usage(error.to_string()))?;
    }
    let find =
        |file: PathBuf| file.canonicalize().map_err(|it| Error::io(format!("cannot find {}", file.display()), it));
    let ssh_config = ssh_config.map(find).transpose()?;
    if let Some(from) = from {
        let identity = Identity::read(&from).map_err(|error| Error::Usage(error.to_string()))?;
        let identity = identity.ok_or_else(|| Error::Usage(format!("there is no file {}", from.display())))?;
        config.keep(&name, &identity)?;
    }
    let context = config.contexts.entry(name.clone()).or_default();
    if !at.is_empty() {
        context.endpoints = at;
    }
    context.ssh_config = ssh_config.or(context.ssh_config.take());
    if select {
        config.current = Some(name.clone());
    }
    config.store()?;
    if refresh {
        self::refresh(&name, options).await?;
    }
    let config = Config::load()?;
    let view = view(&name, config.get(&name)?, &config)?;
    write_out(&table(&[view]).render())
}

/// Fetches the controllers' current addresses and renews the certificate.
async fn refresh(name: &str, options: ConnectOptions) -> Result<(), Error> {
    let options =
        ConnectOptions { context: Some(name.to_owned()), endpoints: Vec::new(), credentials: None, ..options };
    let transport = roster_client::connected(&options).await?;
    let status = cluster::status(&mut roster_client::cluster_over(transport.clone())).await?;
    let addresses: Vec<String> = status.controllers.into_iter().map(|controller| controller.address).collect();
    let mut config = Config::load()?;
    if let Some(mut identity) = options.identity()? {
        let tls = roster_tls::client_config(&identity).map_err(|error| Error::Usage(error.to_string()))?;
        // The controllers' own addresses may be unreachable from here.
        let channel = match transport.authenticated_channel().await {
            Some(channel) => channel,
            None => roster_tls::connect(&addresses, tls).await.map_err(|error| Error::Refused(error.to_string()))?,
        };
        identity = roster_tls::renew(channel, &identity).await.map_err(|error| Error::Refused(error.to_string()))?;
        identity.controllers.clone_from(&addresses);
        config.keep(name, &identity)?;
        // Endpoints that are only some of the controllers would prevent failover to the others.
        let is_controller = |text: &String| matches!(text.parse(), Ok(Endpoint::Tls(it)) if addresses.contains(&it));
        let endpoints = &mut config.contexts.entry(name.to_owned()).or_default().endpoints;
        if endpoints.iter().all(is_controller) {
            endpoints.clear();
        }
    } else {
        let context = config.contexts.entry(name.to_owned()).or_default();
        context.endpoints = addresses;
    }
    Ok(config.store()?)
}
