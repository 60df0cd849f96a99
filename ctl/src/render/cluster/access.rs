//! Renders join tokens and users.

use roster_model::{time::Timestamp, units::HumanDuration};
use roster_proto::wire;
use roster_views::time::{ago, ago_or_ahead};

use crate::render::table::Table;

pub fn tokens(tokens: &[wire::TokenView], now: Timestamp) -> Table {
    let mut table = Table::new(["TOKEN", "ROLE", "USES LEFT", "EXPIRES", "CREATED"]);
    for token in tokens {
        table.row([
            token.id.clone().into(),
            token.role.clone().into(),
            token.uses_left.to_string().into(),
            ago_or_ahead(now, Timestamp(token.expires)).into(),
            format!("{} ago", ago(now, Timestamp(token.created))).into(),
        ]);
    }
    table
}

/// The token's remaining uses and lifetime, as a line of text.
pub fn token_limits(token: &wire::TokenView, now: Timestamp) -> String {
    let hosts = if token.uses_left == 1 { "host" } else { "hosts" };
    let lifetime = HumanDuration(Timestamp(token.expires).since(now));
    format!("It is valid for {} {hosts}, and expires in {lifetime}.\n", token.uses_left)
}

pub fn users(users: &[wire::UserView], now: Timestamp) -> Table {
    let mut table = Table::new(["USER", "ROLE", "CERTIFICATE EXPIRES", "CREATED"]);
    for user in users {
        table.row([
            user.name.clone().into(),
            user.role.clone().into(),
            ago_or_ahead(now, Timestamp(user.expires)).into(),
            format!("{} ago", ago(now, Timestamp(user.created))).into(),
        ]);
    }
    table
}
