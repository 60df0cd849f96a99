//! Commands that run on the host itself. They reach its controller through the unix socket, and its agent through the
//! data directory.

use std::{
    fmt::Write,
    fs::File,
    io::{self, Read},
    net::{SocketAddr, UdpSocket},
    path::Path,
    process::Command,
    time::Duration,
};

use roster_client::{ConnectOptions, Transport, is_resumable};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    retry::Retry,
};
use roster_model::id::NodeId;
use roster_proto::{
    call,
    wire::{self, local_client::LocalClient},
};
use roster_tls::{EnrollError, Identity, IdentityDir, KeyAndRequest, Role, Token, enroll_over, enroll_with, prove_key};
use roster_util::error::chain;
use tonic::Code;

use crate::{
    cli::{AgentDir, Confirm, Init, Join},
    console::confirmation::confirm,
};

/// How long to wait for the controller, which restarts after `init`.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_TOKEN_FILE: u64 = 64 << 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn init(args: Init, options: &ConnectOptions) -> Result<Outcome, Error> {
    let controller = options.local_target()?.connect().await?;
    let mut client = LocalClient::new(controller.clone());
    let request =
        wire::InitRequest { name: args.name.unwrap_or_default(), address: args.advertise.unwrap_or_default() };
    let wire::InitResponse { cluster, controller_token, agent_token, address, other_addresses, not_listening } =
        client.init(request).await?.into_inner();
    let mut out = format!("Started cluster {cluster}, with this host's controller as the first.\n");
    out += &address_line(&address, not_listening);
    if let Some(example) = other_addresses.first() {
        let _ = writeln!(
            out,
            "This host also has {}. If other hosts need such an address instead, set ROSTER_CONTROLLER_ADVERTISE={example} in \
             /etc/roster/roster.env, restart roster-controller, and run `rctl cluster init` again for new tokens.",
            other_addresses.join(", ")
        );
    }
    let agent = match args.no_agent || !args.agent.agent_data_dir.is_dir() {
        true => Ok(None),
        false => adopt_agent(&agent_token, &args.agent, &controller).await.map(Some),
    };
    if let Ok(Some(node)) = &agent {
        let _ = writeln!(out, "This host's agent joins as node {node}, within a second or two if it is running.");
    }
    let _ = write!(
        out,
        "\nOn each additional host with a controller, as root:\n    rctl cluster join {controller_token} --controller\n\n\
         On each host that runs containers, as root:\n    rctl cluster join {agent_token} --agent\n\n\
         `rctl token ls` lists the tokens, `rctl user add` gives users remote access.\n"
    );
    // The tokens are shown only once, so print them before reporting any error.
    write_out(&out)?;
    match agent {
        Ok(_) => Ok(Outcome::Done),
        Err(error) => Err(Error::Usage(format!(
            "the cluster has started, but this host's agent could not join it: {error}\nTry again with `rctl cluster join \
             ... --agent` as above."
        ))),
    }
}

fn address_line(address: &str, not_listening: bool) -> String {
    if not_listening {
        return format!(
            "Warning: other hosts cannot reach it at {address}, because it listens on no TCP port. Restart \
             roster-controller with --listen ADDR:PORT, or with ROSTER_CONTROLLER_LISTEN in /etc/roster/roster.env.\n"
        );
    }
    format!("Other hosts reach it at {address}.\n")
}

/// Adds a hint to a connection error if all addresses in the token are this host's own, as happens when all hosts have
/// the same address on a NAT interface.
fn with_address_hint(error: Error, token: &Token) -> Error {
    let is_own = |address: &String| {
        let address = address.parse::<SocketAddr>();
        address.is_ok_and(|address| !address.ip().is_loopback() && UdpSocket::bind((address.ip(), 0)).is_ok())
    };
    if !token.addresses.iter().all(is_own) {
        return error;
    }
    Error::Refused(format!(
        "{error}\nThe token points to this host itself ({}). If the cluster's controller is on another host, set \
         ROSTER_CONTROLLER_ADVERTISE there to an address that only that host has, restart the controller, and create a new token \
         with `rctl token create`.",
        token.addresses.join(", ")
    ))
}

/// Enrolls this host's agent through this host's controller. The agent may already have a session there, over the
/// root-only socket, and only over that socket may this host's root claim the node's name.
async fn adopt_agent(token: &str, agent: &AgentDir, controller: &Transport) -> Result<NodeId, Error> {
    let token: Token = token.parse().map_err(|error: roster_tls::InvalidToken| Error::Refused(error.to_string()))?;
    let candidate = Candidate::new(&token, agent)?;
    let retry = Retry::new(RESTART_TIMEOUT, RETRY_INTERVAL);
    let identity = loop {
        match candidate.ask_here(candidate.key()?, controller).await {
            // The controller has not restarted or become the leader yet.
            Err(EnrollError::Refused(status)) if is_resumable(&status) && retry.again().await => {}
            ended => break ended.map_err(refused)?,
        }
    };
    candidate.take(identity)?;
    Ok(candidate.node)
}

pub(super) async fn join(args: Join, options: &ConnectOptions) -> Result<Outcome, Error> {
    let (wanted, flag) = if args.what.agent { (Role::Agent, "--agent") } else { (Role::Controller, "--controller") };
    let token = match &args.token {
        Some(token) => token.clone(),
        None => read_token(args.token_file.as_deref().expect("clap requires one of them"), wanted)?,
    };
    if token.role != wanted {
        return Err(Error::Usage(format!(
            "this token is for a{} {role}: use it with --{role}, or create another with `rctl token create --role \
             {wanted}` and use that with {flag}",
            if token.role == Role::Agent { "n" } else { "" },
            role = token.role,
        )));
    }
    if args.what.agent { join_agent(args, &token, options).await } else { join_controller(args, &token, options).await }
}

/// Reads a file that has only a token, or the output of `token create` or `cluster init`. The latter has a token for
/// each role.
fn read_token(file: &Path, role: Role) -> Result<Token, Error> {
    let unreadable = |error| Error::io(format!("cannot read the token from {}", file.display()), error);
    let source: Box<dyn Read> =
        if file == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(file).map_err(unreadable)?) };
    let mut data = Vec::new();
    source.take(MAX_TOKEN_FILE).read_to_end(&mut data).map_err(unreadable)?;
    // Invalid bytes do not matter around a token, and make a token itself invalid.
    let (text, ..) = encoding_rs::UTF_8.decode(&data);
    let tokens = text.split_whitespace().filter_map(|word| word.parse::<Token>().ok());
    // The whole text comes first, because a token may be wrapped over several lines.
    let whole = text.split_whitespace().collect::<String>().parse::<Token>();
    let token = whole.or_else(|error| tokens.min_by_key(|token| token.role != role).ok_or(error));
    token.map_err(|error| Error::Usage(format!("{}: {error}", file.display())))
}

async fn join_agent(args: Join, token: &Token, options: &ConnectOptions) -> Result<Outcome, Error> {
    let candidate = Candidate::new(token, &args.agent)?;
    let response = candidate.ask(candidate.key()?).await;
    if matches!(&response, Err(EnrollError::Refused(status)) if status.metadata().contains_key(call::CONNECTED)) {
        let own_name = node_name(&args.agent, None)?;
        if own_name == candidate.node {
            write_out(&format!(
                "Node {own_name} is already connected. If this host is a clone of it, stop its agent, run `roster-agent \
                 clean --purge`, and join under another name.\n"
            ))?;
            return Ok(Outcome::Done);
        }
        return Err(Error::Usage(format!(
            "this host has the identity of node {}, which is already connected. If this host is a clone of it, stop its \
             agent, run `roster-agent clean --purge`, and join again; or pass --node {own_name} to keep its files",
            candidate.node
        )));
    }
    let identity = match response {
        Err(EnrollError::Refused(status)) if status.code() == Code::AlreadyExists => {
            // The name may be taken by this same agent, which connected to its own host's controller without a
            // certificate.
            candidate.ask_own(candidate.key()?, options).await.ok_or(status)?
        }
        Err(error @ EnrollError::Connect(_)) => return Err(with_address_hint(refused(error), token)),
        ended => ended.map_err(refused)?,
    };
    candidate.take(identity)?;
    write_out(&format!(
        "Node {} may join cluster {}. Its agent joins within a second or two if it is running (`systemctl start \
         roster-agent` if not); `rctl node ls` on a controller shows when it is Ready.\n",
        candidate.node, token.cluster
    ))?;
    Ok(Outcome::Done)
}

/// This host's agent, as a candidate for a certificate.
struct Candidate<'a> {
    token: &'a Token,
    node: NodeId,
    directory: IdentityDir,
    /// The identity of a host that is already a member.
    present: Option<Identity>,
    cannot_encrypt: bool,
}

impl<'a> Candidate<'a> {
    fn new(token: &'a Token, agent: &AgentDir) -> Result<Self, Error> {
        let directory = IdentityDir(agent.agent_data_dir.join("identity"));
        // Check the existing identity first, because a token has a limited number of uses.
        let present = directory.load().map_err(|error| Error::Usage(chain(&error)))?;
        let node = node_name(agent, present.as_ref())?;
        if let Some(present) = present.as_ref().filter(|present| present.cluster != token.cluster) {
            return Err(Error::Usage(format!(
                "the agent of this host belongs to cluster {}: remove it from that cluster first (`rctl node rm {node}`), then \
                 run `roster-agent clean --purge` here",
                present.cluster
            )));
        }
        Ok(Self { token, node, directory, present, cannot_encrypt: cannot_encrypt() })
    }

    /// Enrolls at the addresses in the token.
    async fn ask(&self, key: KeyAndRequest) -> Result<Identity, EnrollError> {
        let request = self.request(&key)?;
        enroll_with(key, self.token, request).await
    }

    async fn ask_here(&self, key: KeyAndRequest, controller: &Transport) -> Result<Identity, EnrollError> {
        let request = self.request(&key)?;
        enroll_over(controller.clone(), key, self.token, request).await
    }

    /// Enrolls through this host's controller. `None` if there is none, or if it also refuses.
    async fn ask_own(&self, key: KeyAndRequest, options: &ConnectOptions) -> Option<Identity> {
        let controller = options.local_target().ok()?.connect_at_once().await.ok()?;
        self.ask_here(key, &controller).await.ok()
    }

    /// The key is stored so that an interrupted call can be retried: with a different key, the name would already be
    /// taken.
    fn key(&self) -> Result<KeyAndRequest, Error> {
        let key = self.directory.key_to_join(&self.token.cluster, self.node.as_str());
        key.map_err(|error| Error::Usage(chain(&error)))
    }

    fn request(&self, key: &KeyAndRequest) -> Result<wire::EnrollRequest, EnrollError> {
        let proof = self.present.as_ref().map(|present| prove_key(present, &key.request_der)).transpose()?;
        let release = env!("CARGO_PKG_VERSION").to_owned();
        Ok(wire::EnrollRequest {
            name: self.node.to_string(),
            release,
            proof,
            cannot_encrypt: self.cannot_encrypt,
            ..Default::default()
        })
    }

    fn take(&self, mut identity: Identity) -> Result<(), Error> {
        if self.present.is_some() {
            // The addresses that the cluster has recorded may be the outdated ones.
            identity.prefer_controllers(&self.token.addresses);
        }
        self.directory.save(&identity).map_err(|error| Error::Usage(chain(&error)))
    }
}

/// Asks the agent's program, which is installed beside rctl. If that gives no answer, the cluster still checks the
/// agent when it connects.
fn cannot_encrypt() -> bool {
    let program = std::env::current_exe().map(|rctl| rctl.with_file_name("roster-agent"));
    let output = program.and_then(|program| Command::new(program).arg("can-encrypt").output());
    output.is_ok_and(|output| output.stdout == b"no\n")
}

fn refused(error: EnrollError) -> Error {
    match error {
        EnrollError::Refused(status) => status.into(),
        other => Error::Refused(chain(&other)),
    }
}

async fn join_controller(args: Join, token: &Token, options: &ConnectOptions) -> Result<Outcome, Error> {
    let mut client = roster_client::local(options).await?;
    let request = wire::JoinRequest {
        token: token.to_string(),
        name: args.name.unwrap_or_default(),
        address: args.advertise.unwrap_or_default(),
        spare: args.spare,
    };
    let wire::JoinResponse { cluster, peer, address, was_member, not_listening } = match client.join(request).await {
        Err(status) if status.code() == Code::Unavailable => return Err(with_address_hint(status.into(), token)),
        response => response?.into_inner(),
    };
    if was_member {
        write_out(&format!(
            "This host's controller already belongs to cluster {cluster}, and now tries the token's addresses; `rctl \
             cluster status` shows the result. To join as a new controller, first run `rctl cluster leave`.\n"
        ))?;
        return Ok(Outcome::Done);
    }
    let next = match args.spare {
        true => "It catches up, then stands by as a spare",
        false => "It catches up, then becomes a voter",
    };
    write_out(&format!(
        "This host's controller joins cluster {cluster} as {peer:016x}. {next}; `rctl cluster status` shows its \
         progress.\n{}",
        address_line(&address, not_listening)
    ))?;
    Ok(Outcome::Done)
}

pub(super) async fn leave(force: bool, sure: Confirm, options: &ConnectOptions) -> Result<Outcome, Error> {
    let mut client: LocalClient<Transport> = roster_client::local(options).await?;
    confirm(&sure, "Remove this host's controller from its cluster, and delete its data?")?;
    let wire::LeaveResponse { still_counted } = client.leave(wire::LeaveRequest { force }).await?.into_inner();
    write_out(match still_counted {
        true => {
            "This host's controller is empty. The others still list it as a member: run `rctl cluster remove` on one of them.\n"
        }
        false => "This host's controller has left the cluster and is empty.\n",
    })?;
    Ok(Outcome::Done)
}

pub(super) async fn recover(lost: Vec<String>, sure: Confirm, options: &ConnectOptions) -> Result<Outcome, Error> {
    let mut client = roster_client::local(options).await?;
    let request = wire::RecoverRequest { lost };
    let plan = client.plan_recovery(request.clone()).await?.into_inner();
    let gone = plan.lost.join(", ");
    let with = match &plan.kept[..] {
        [] => "alone".to_owned(),
        kept => format!("and {}", kept.join(", ")),
    };
    confirm(
        &sure,
        &format!(
            "Permanently remove {gone}, losing all changes that only they have, and continue with this host's controller {with}?"
        ),
    )?;
    client.recover(request).await?;
    write_out(&format!(
        "The cluster continues with this host's controller {with}. {gone}: permanently removed. Before one of them joins again, \
         run `rctl cluster leave` on its host, which empties it; `rctl token create --role controller` then lets it, or \
         another, join.\n"
    ))?;
    Ok(Outcome::Done)
}

/// A member keeps its name, even if its host was renamed.
fn node_name(agent: &AgentDir, present: Option<&Identity>) -> Result<NodeId, Error> {
    let subject = present.map(Identity::subject).transpose().map_err(|error| Error::Usage(chain(&error)))?;
    if let Some(name) = agent.node.as_ref().or(subject.as_ref().map(|subject| &subject.name)) {
        return NodeId::new(name).map_err(|error| Error::Usage(error.to_string()));
    }
    let host = nix::unistd::gethostname().map_err(|error| Error::io("cannot read the host's name", error.into()))?;
    Ok(NodeId::of_host(&host.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_file_may_have_any_encoding_line_ending_and_surrounding_text() {
        let token = Token::mint("abcdefghijklmnop", Role::Agent, [7; 32], vec!["10.0.0.1:7640".to_owned()]).to_string();
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |data: &[u8]| {
            std::fs::write(&file, data).unwrap();
            read_token(file.path(), Role::Agent).map(|token| token.to_string()).map_err(|error| error.to_string())
        };
        let windows = format!("\u{feff}{token}\r\n");
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let wrapped = format!("{}\n{}\n", &token[..80], &token[80..]);
        let created = format!("Run this as root:\n    rctl cluster join {token} --agent\nIt is valid for 1 host.\n");
        let both = format!("rctl cluster join {} --controller\n{created}", token.replace(".agent.", ".controller."));
        for data in
            [token.as_bytes(), windows.as_bytes(), &utf16, wrapped.as_bytes(), created.as_bytes(), both.as_bytes()]
        {
            assert_eq!(read(data).as_ref(), Ok(&token));
        }
        assert!(read(b"TOKEN").unwrap_err().starts_with(&*file.path().to_string_lossy()));
    }
}
