//! What the node that builds asks for meanwhile: the folder, files of git repositories, signatures.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use futures::FutureExt;
use roster_proto::wire::{self, build_question::Question, build_request};
use tokio::{sync::mpsc, task::JoinHandle};

use super::{
    blocking,
    context::{Context, Listing},
    git,
    scope::Scope,
    screen::Screen,
    ssh,
    ssh::Agents,
};
use crate::{error::Error, registry};

/// Of files, sent at a time.
const PIECE: usize = 256 << 10;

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
    /// One archive after another, as they are wanted; ends early where one cannot be read. `None`: it has ended.
    sending: Option<JoinHandle<Result<(), Error>>>,
    /// Bytes of what is under way; 0: nothing is.
    sent: Arc<AtomicU64>,
}

impl Supply {
    /// `folders`: by the names that the order gives them.
    pub(super) fn new(folders: BTreeMap<String, Listing>, agents: Agents, scope: Scope, requests: Requests) -> Self {
        let (wants, mut wanted) = mpsc::unbounded_channel::<wire::BuildWantsContext>();
        let (to, sent) = (requests.clone(), Arc::new(AtomicU64::new(0)));
        let scope = Arc::new(scope);
        let (counted, allowed) = (sent.clone(), scope.clone());
        let sending = tokio::task::spawn_blocking(move || {
            while let Some(wants) = wanted.blocking_recv() {
                match supplied(wants, &folders, &allowed, &Outlet { requests: &to, sent: &counted }) {
                    // Where nobody takes it any more, the node says why.
                    Err(_) if to.is_closed() => break,
                    sent => sent?,
                }
            }
            Ok(())
        });
        Self { requests, agents: Arc::new(agents), scope, wants, sending: Some(sending), sent }
    }

    pub(super) fn send(&self, wants: wire::BuildWantsContext) {
        // Why it has ended says `broken`.
        _ = self.wants.send(wants);
    }

    /// Why something cannot be sent, which matters more than what others make of that. Never ends otherwise.
    pub(super) async fn broken(&mut self) -> Error {
        if let Some(sending) = &mut self.sending {
            let ended = sending.await;
            self.sending = None;
            match ended {
                Ok(Err(error)) => return error,
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                _ => {}
            }
        }
        std::future::pending().await
    }

    /// The same, if it is known already.
    pub(super) fn known(&mut self) -> Option<Error> {
        self.broken().now_or_never()
    }

    /// So many bytes of files by now.
    pub(super) fn sending(&self) -> Option<u64> {
        Some(self.sent.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    pub(super) fn answer(&self, question: wire::BuildQuestion, screen: &mut Screen) {
        let (requests, agents, scope) = (self.requests.clone(), self.agents.clone(), self.scope.clone());
        let mut may_log_in = true;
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
                    let said = match agents.socket(&agent) {
                        Some(socket) => ssh::ask(&socket, &message).await.map_err(|error| error.to_string()),
                        None => Err(format!("there is no SSH agent {agent}")),
                    };
                    said.map(|said| wire::BuildAnswer { id, ssh: said.into(), ..Default::default() })
                }
                Some(Question::Commit(address)) => blocking(move || git::commit(&scope.repository(&address)?))
                    .await
                    .map(|commit| wire::BuildAnswer { id, commit, ..Default::default() })
                    .map_err(|error| error.to_string()),
                // The node goes on without a login, and reports the registry's own answer.
                Some(Question::Login(_)) if !may_log_in => Ok(wire::BuildAnswer { id, ..Default::default() }),
                Some(Question::Login(image)) => blocking(move || registry::for_image(&image))
                    .await
                    .map(|login| wire::BuildAnswer { id, login, ..Default::default() })
                    .map_err(|error| error.to_string()),
                None => Err("this rctl does not know such a question: upgrade it".to_owned()),
            };
            let answer = answer.unwrap_or_else(|problem| wire::BuildAnswer { id, problem, ..Default::default() });
            // Nobody listens any more only when the build has ended.
            _ = requests.send(request(build_request::Part::Answer(answer))).await;
        });
    }
}

fn supplied(
    wants: wire::BuildWantsContext,
    folders: &BTreeMap<String, Listing>,
    scope: &Scope,
    outlet: &Outlet<'_>,
) -> Result<(), Error> {
    match (wants.git, folders.get(&wants.name)) {
        (None, Some(listing)) => send(outlet, |out| listing.write(&wants.files, out)),
        (None, None) => Err(Error::Refused("there is no folder to send".to_owned())),
        (Some(wire::GitSource { address, commit, keep_git_dir }), _) => {
            let files = git::fetch(&scope.repository(&address)?, &commit, keep_git_dir)?;
            send(outlet, |out| Context::whole(&files.folder).write(out))
        }
    }
}

fn send(outlet: &Outlet<'_>, write: impl FnOnce(io::BufWriter<&Outlet<'_>>) -> Result<(), Error>) -> Result<(), Error> {
    let written = write(io::BufWriter::with_capacity(PIECE, outlet));
    outlet.sent.store(0, Ordering::Relaxed);
    written?;
    // Nobody listens any more only when the call has ended already.
    _ = outlet.requests.blocking_send(request(build_request::Part::End(wire::BuildContextEnd {})));
    Ok(())
}

struct Outlet<'a> {
    requests: &'a Requests,
    sent: &'a AtomicU64,
}

impl io::Write for &Outlet<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let piece = &data[..data.len().min(PIECE)];
        let sent = self.requests.blocking_send(request(build_request::Part::Context(Bytes::copy_from_slice(piece))));
        self.sent.fetch_add(piece.len() as u64, Ordering::Relaxed);
        sent.map(|()| piece.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
