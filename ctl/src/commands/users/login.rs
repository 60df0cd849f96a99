//! `login` and `logout`.

use std::io::{self, IsTerminal, Read};

use roster_client::ConnectOptions;
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    prompt,
    text::clean,
};
use roster_proto::wire::{self, RegistryLogin};

use crate::{
    cli::{Login, Logout},
    images::registry::Logins,
};

pub(crate) async fn login(args: Login, options: &ConnectOptions) -> Result<Outcome, Error> {
    let registry = args.registry.trim_start_matches("https://").trim_end_matches('/').to_owned();
    let no_prompt = |error| Error::io("cannot prompt on this terminal", error);
    let user = match args.username {
        Some(user) => user,
        None if io::stdin().is_terminal() => prompt::line("User: ").await.map_err(no_prompt)?,
        None => return Err(Error::Usage("specify the user with --username".to_owned())),
    };
    let password = match (args.password_stdin, io::stdin().is_terminal()) {
        (false, true) => prompt::password("Password: ").await.map_err(no_prompt)?,
        (false, false) => {
            return Err(Error::Usage("there is no terminal to ask for the password: use --password-stdin".to_owned()));
        }
        (true, _) => {
            let mut text = String::new();
            io::stdin().read_to_string(&mut text).map_err(|error| Error::io("cannot read the password", error))?;
            text.trim_end_matches(['\r', '\n']).to_owned()
        }
    };
    if user.is_empty() || password.is_empty() {
        return Err(Error::Usage("the user and the password cannot be empty".to_owned()));
    }
    let logins = Logins::read()?;
    let credentials = RegistryLogin { user, password, identity_token: String::new() };
    let request = wire::VerifyRequest { registry: registry.clone(), credentials: Some(credentials.clone()) };
    roster_client::library(options).await?.verify(request).await?;
    let place = logins.keep(&registry, &credentials)?;
    write_out(&format!("logged in to {registry} as {}; credentials stored in {place}\n", clean(&credentials.user)))?;
    Ok(Outcome::Done)
}

pub(crate) fn logout(args: &Logout) -> Result<Outcome, Error> {
    let registry = &args.registry;
    match Logins::read()?.forget(registry)? {
        true => write_out(&format!("logged out of {registry}\n"))?,
        false => write_out(&format!("not logged in to {registry}\n"))?,
    }
    Ok(Outcome::Done)
}
