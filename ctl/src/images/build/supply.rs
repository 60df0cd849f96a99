//! Serves the build node's requests during a build: the context, files from git repositories, and signatures.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures::FutureExt;
use roster_ctl_common::error::Error;
use roster_proto::wire::{self, build_question::Question, build_request};
use roster_util::chunks;
use roster_util::task::{Blocking, blocking, start_blocking};
use tokio::sync::mpsc;

use super::{
    context::{Context, Listing},
    git,
    scope::Scope,
    screen::Screen,
    ssh::{self, Agents},
};
use crate::images::registry::GivenLogins;

/// Maximum bytes of file data per message.
const CHUNK_BYTES: usize = 256 << 10;

pub(super) type Requests = mpsc::Sender<wire::BuildRequest>;

pub(super) fn request(part: build_request::Part) -> wire::BuildRequest {
    wire::BuildRequest { part: Some(part) }
}

#[derive(Debug)]
pub(super) struct Supply {
    requests: Requests,
    agents: Arc<Agents>,
    scope: Arc<Scope>,
    wants: mpsc::UnboundedSender<wire::BuildWantsContext>,
    /// The task that sends the requested archives in order, until one cannot be read. `None` once it has finished.
    sending: Option<Blocking<Result<(), Error>>>,
    /// Bytes sent in the current transfer; 0 if there is none.
    sent: Arc<AtomicU64>,
}

impl Supply {
    /// `folders`: the contexts, by their names in the build order.
    pub(super) fn new(
        directories: BTreeMap<String, Listing>,
        agents: Agents,
        scope: Scope,
        requests: Requests,
    ) -> Self {
        let (wants, mut wanted) = mpsc::unbounded_channel::<wire::BuildWantsContext>();
        let (to, sent) = (requests.clone(), Arc::new(AtomicU64::new(0)));
        let scope = Arc::new(scope);
        let (counted, allowed) = (sent.clone(), scope.clone());
        let sending = start_blocking(move || {
            while let Some(wants) = wanted.blocking_recv() {
                match supplied(wants, &directories, &allowed, &to, &counted) {
                    // If the receiver is gone, the node reports the reason.
                    Err(_) if to.is_closed() => break,
                    sent => sent?,
                }
            }
            Ok(())
        });
        Self { requests, agents: Arc::new(agents), scope, wants, sending: Some(sending), sent }
    }

    pub(super) fn send(&self, wants: wire::BuildWantsContext) {
        // If the sending task has stopped, `broken` reports why.
        _ = self.wants.send(wants);
    }

    /// Resolves to the error that stopped the sending, which is more useful than the errors it causes. Otherwise never
    /// resolves.
    pub(super) async fn broken(&mut self) -> Error {
        if let Some(sending) = &mut self.sending {
            let ended = sending.await;
            self.sending = None;
            if let Err(error) = ended {
                return error;
            }
        }
        std::future::pending().await
    }

    /// Like `broken`, but without waiting.
    pub(super) fn known(&mut self) -> Option<Error> {
        self.broken().now_or_never()
    }

    /// Bytes sent so far, if a transfer is in progress.
    pub(super) fn sending(&self) -> Option<u64> {
        Some(self.sent.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    pub(super) fn answer(&self, question: wire::BuildQuestion, logins: &GivenLogins, screen: &mut Screen) {
        let (requests, agents, scope) = (self.requests.clone(), self.agents.clone(), self.scope.clone());
        let (logins, mut may_log_in) = (logins.clone(), true);
        if let Some(Question::Login(image)) = &question.question
            && let Err(warning) = scope.check_image(image)
        {
            screen.say(&format!("warning: {warning}\n"));
            may_log_in = false;
        }
        tokio::spawn(async move {
            let id = question.id;
            let answer = match question.question {
                Some(Question::Ssh(wire::SshMessage { agent, message })) => {
                    let output = match agents.socket(&agent) {
                        Some(socket) => ssh::ask(&socket, &message).await.map_err(|error| error.to_string()),
                        None => Err(format!("there is no SSH agent {agent}")),
                    };
                    output.map(|output| wire::BuildAnswer { id, ssh: output.into(), ..Default::default() })
                }
                Some(Question::Commit(address)) => blocking(move || git::commit(&scope.repository(&address)?))
                    .await
                    .map(|commit| wire::BuildAnswer { id, commit, ..Default::default() })
                    .map_err(|error| error.to_string()),
                // The node continues without credentials, and reports the registry's response.
                Some(Question::Login(_)) if !may_log_in => Ok(wire::BuildAnswer { id, ..Default::default() }),
                Some(Question::Login(image)) => blocking(move || logins.for_image(&image))
                    .await
                    .map(|login| wire::BuildAnswer { id, login, ..Default::default() })
                    .map_err(|error| error.to_string()),
                None => Err("this version of rctl does not support the request: upgrade rctl".to_owned()),
            };
            let answer = answer.unwrap_or_else(|problem| wire::BuildAnswer { id, problem, ..Default::default() });
            // Fails only if the build has finished.
            _ = requests.send(request(build_request::Part::Answer(answer))).await;
        });
    }
}

fn supplied(
    wants: wire::BuildWantsContext,
    directories: &BTreeMap<String, Listing>,
    scope: &Scope,
    requests: &Requests,
    sent: &AtomicU64,
) -> Result<(), Error> {
    match (wants.git, directories.get(&wants.name)) {
        (None, Some(listing)) => send(requests, sent, |out| listing.write(&wants.files, out)),
        (None, None) => Err(Error::Refused("there is no build context to send".to_owned())),
        (Some(wire::GitSource { address, commit, keep_git_dir }), _) => {
            let files = git::fetch(&scope.repository(&address)?, &commit, keep_git_dir)?;
            send(requests, sent, |out| Context::whole(&files.directory).write(out))
        }
    }
}

/// Sends one archive, and counts its bytes in `sent` meanwhile.
fn send(
    requests: &Requests,
    sent: &AtomicU64,
    write: impl FnOnce(&mut dyn io::Write) -> Result<(), Error>,
) -> Result<(), Error> {
    let written = write(&mut chunks::writer(requests.clone(), CHUNK_BYTES, |chunk| {
        sent.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        request(build_request::Part::Context(chunk))
    }));
    sent.store(0, Ordering::Relaxed);
    written?;
    // Fails only if the call has already finished.
    _ = requests.blocking_send(request(build_request::Part::End(wire::BuildContextEnd {})));
    Ok(())
}
