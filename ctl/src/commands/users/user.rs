//! `user add|ls|rm`.

use std::{
    fs::DirBuilder,
    io::Write,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use roster_client::{ConnectOptions, context::Config, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice,
    output::write_out,
};
use roster_model::time::Timestamp;
use roster_proto::wire;
use roster_tls::{Identity, KeyAndRequest};
use roster_views::time::ago_or_ahead;
use tempfile::NamedTempFile;

use crate::{
    cli::{Listing, User, UserRole},
    console::listing::print_listing,
    render::cluster::{self, UserInfo},
};

pub(crate) async fn run(args: User, options: &ConnectOptions) -> Result<Outcome, Error> {
    let mut client = roster_client::cluster(options).await?;
    match args {
        User::Add { name, role, out, save_as, ttl, until } => {
            // Check the destination first: a certificate that cannot be saved would still revoke the earlier ones.
            let file = match &save_as {
                Some(_) => {
                    Config::load()?;
                    check_writable(&Config::directory()?)?;
                    None
                }
                None => Some(free(out.unwrap_or_else(|| PathBuf::from(format!("{name}.json"))))?),
            };
            let key = KeyAndRequest::generate(&name).map_err(|error| Error::Refused(error.to_string()))?;
            let role = match role {
                UserRole::Admin => "admin",
                UserRole::Operator => "operator",
                UserRole::Viewer => "viewer",
            };
            let request = wire::AddUserRequest {
                name: name.clone(),
                role: role.to_owned(),
                signing_request: key.request_der.clone().into(),
                lifetime: ttl.map_or(0, |ttl| u64::try_from(ttl.as_micros()).unwrap_or(u64::MAX)),
                access_ends: until.map(|end| end.0),
            };
            let listed = client.list_users(wire::ListUsersRequest {}).await?.into_inner();
            let is_replaced = listed.users.iter().any(|user| user.name == name);
            let credentials = client.add_user(request).await?.into_inner();
            let identity = Identity::assemble(key, credentials).map_err(|error| Error::Refused(error.to_string()))?;
            if is_replaced {
                notice::note(&format!("the earlier credentials of {name} are revoked"));
            }
            match (file, save_as) {
                (Some(file), _) => write_credentials(&identity, &name, role, &file)?,
                (None, context) => keep(&identity, &name, role, context.unwrap_or_default())?,
            }
        }
        User::Ls(listing) => list(&listing, client.list_users(wire::ListUsersRequest {}).await?.into_inner())?,
        User::Rm { name } => {
            for name in name {
                client.remove_user(wire::RemoveUserRequest { name: name.clone() }).await?;
                write_out(&format!("removed {name}\n"))?;
            }
        }
    }
    Ok(Outcome::Done)
}

fn list(listing: &Listing, response: wire::ListUsersResponse) -> Result<(), Error> {
    let wire::ListUsersResponse { users, access_ends, .. } = response;
    let end = |name: &str| access_ends.get(name).copied().map(Timestamp);
    let view =
        |user: &wire::UserView| UserInfo { access_ends: end(&user.name).map(|end| end.to_string()), ..user.into() };
    print_listing(listing, users, view, |users, _| {
        let mut table = cluster::users(users, now());
        if !access_ends.is_empty() {
            table.insert_column("ACCESS ENDS", |name| match end(name) {
                Some(end) => ago_or_ahead(now(), end).into(),
                None => "never".into(),
            });
        }
        table
    })
}

/// Rejects an existing file, so that another user's credentials are not overwritten.
fn free(file: PathBuf) -> Result<PathBuf, Error> {
    match file.exists() {
        true => Err(Error::Usage(format!("{} already exists: choose another file with --out", file.display()))),
        false => check_writable(file.parent().unwrap_or(&file)).map(|()| file),
    }
}

/// Creates the directory if necessary.
fn check_writable(directory: &Path) -> Result<(), Error> {
    let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    let written = created.and_then(|()| NamedTempFile::new_in(directory)?.write_all(b"test"));
    let what = format!("nothing was changed, because the credentials cannot be saved in {}", directory.display());
    written.map_err(|error| Error::io(what, error))
}

fn write_credentials(identity: &Identity, name: &str, role: &str, file: &Path) -> Result<(), Error> {
    identity.write(file).map_err(|error| Error::Usage(roster_util::error::chain(&error)))?;
    write_out(&format!(
        "{name} is now {role} of cluster {}. Give {file} to {name}, who uses it with\n    rctl context set NAME --from \
         {file} --use\nAnybody who has the file can act as {name}.\n",
        identity.cluster,
        file = file.display()
    ))
}

fn keep(identity: &Identity, name: &str, role: &str, context: String) -> Result<(), Error> {
    let mut config = Config::load()?;
    config.keep(&context, identity)?;
    config.store()?;
    write_out(&format!(
        "{name} is now {role} of cluster {}. The credentials are saved as context {context}: `rctl context use {context}`.\n",
        identity.cluster
    ))
}
