//! `token create|ls|revoke`.

use roster_client::{ConnectOptions, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
};
use roster_proto::wire;

use crate::{
    cli::{MachineRole, Token},
    console::listing::print_listing,
    render::cluster::{self, TokenInfo},
};

pub(crate) async fn run(args: Token, options: &ConnectOptions) -> Result<Outcome, Error> {
    let mut client = roster_client::cluster(options).await?;
    match args {
        Token::Create { role, ttl, uses, quiet } => {
            let (role, flag) = match role {
                MachineRole::Controller => ("controller", "--controller"),
                MachineRole::Agent => ("agent", "--agent"),
            };
            let lifetime = ttl.map_or(0, |ttl| u64::try_from(ttl.as_micros()).unwrap_or(u64::MAX));
            let request = wire::CreateTokenRequest { role: role.to_owned(), lifetime, uses: uses.unwrap_or_default() };
            let wire::CreateTokenResponse { token, view } = client.create_token(request).await?.into_inner();
            if quiet {
                write_out(&format!("{token}\n"))?;
                return Ok(Outcome::Done);
            }
            let limits = view.map(|view| cluster::token_limits(&view, now())).unwrap_or_default();
            write_out(&format!(
                "Run this as root on the host that joins:\n    rctl cluster join {token} {flag}\n\
                 The token is not shown again.\n{limits}"
            ))?;
        }
        Token::Ls(listing) => {
            let mut tokens = client.list_tokens(wire::ListTokensRequest {}).await?.into_inner().tokens;
            tokens.retain(|token| token.uses_left > 0);
            print_listing(
                &listing,
                tokens,
                |token| TokenInfo::from(token),
                |tokens, _| cluster::tokens(tokens, now()),
            )?;
        }
        Token::Revoke { id } => {
            for id in id {
                client.revoke_token(wire::RevokeTokenRequest { id: id.clone() }).await?;
                write_out(&format!("revoked {id}\n"))?;
            }
        }
    }
    Ok(Outcome::Done)
}
