//! The client that requested a build. It provides what the node lacks: the build context, an SSH agent and git
//! credentials.
//!
//! Guarantees: a truncated archive is never treated as complete; unsolicited input is ignored.

use std::{
    collections::{HashMap, VecDeque},
    io,
    sync::Arc,
};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use roster_agent_image::Archive;
use roster_proto::wire::{self, build_event::Event, build_question::Question, build_request::Part};
use tokio::sync::{mpsc, oneshot};

use super::{error::BuildError, event};

/// The stream of messages from the caller.
pub type BuildInput = BoxStream<'static, io::Result<Part>>;

/// Number of archive chunks buffered for their reader.
const BUFFERED_CHUNKS: usize = 4;

pub(super) struct Caller {
    events: mpsc::Sender<wire::BuildEvent>,
    /// Held while an archive is requested, because archives arrive in request order.
    asking: tokio::sync::Mutex<()>,
    open: Mutex<Open>,
}

/// Requests that the caller has not answered yet.
#[derive(Default)]
struct Open {
    archives: VecDeque<mpsc::Sender<Piece>>,
    answers: HashMap<u32, oneshot::Sender<wire::BuildAnswer>>,
    questions: u32,
    /// How the input stream ended, once it has.
    end: Option<Result<(), Arc<io::Error>>>,
}

impl Open {
    fn check_connected(&self) -> Result<(), BuildError> {
        match &self.end {
            None => Ok(()),
            Some(Ok(())) => Err(BuildError::Disconnected),
            Some(Err(error)) => Err(BuildError::Input(error.clone())),
        }
    }
}

enum Piece {
    Data(Bytes),
    End,
}

impl Caller {
    pub(super) fn new(events: mpsc::Sender<wire::BuildEvent>) -> Self {
        Self { events, asking: tokio::sync::Mutex::default(), open: Mutex::default() }
    }

    /// Dispatches the caller's input to the pending requests. Never returns.
    pub(super) async fn listen(&self, mut input: BuildInput) -> std::convert::Infallible {
        let end = loop {
            match input.next().await {
                Some(Ok(Part::Context(data))) => {
                    let reader = self.open.lock().archives.front().cloned();
                    if let Some(reader) = reader {
                        // A reader that has stopped reading reports its own error.
                        _ = reader.send(Piece::Data(data)).await;
                    }
                }
                Some(Ok(Part::End(_))) => {
                    let reader = self.open.lock().archives.pop_front();
                    if let Some(reader) = reader {
                        _ = reader.send(Piece::End).await;
                    }
                }
                Some(Ok(Part::Answer(answer))) => {
                    let asked = self.open.lock().answers.remove(&answer.id);
                    if let Some(asked) = asked {
                        // The requesting step may have finished.
                        _ = asked.send(answer);
                    }
                }
                Some(Ok(Part::Begin(_))) => {}
                Some(Err(error)) => break Err(Arc::new(error)),
                None => break Ok(()),
            }
        };
        {
            let mut open = self.open.lock();
            open.archives.clear();
            open.answers.clear();
            open.end = Some(end);
        }
        std::future::pending().await
    }

    /// Requests files from the caller and returns them as a stream.
    pub(super) async fn archive(&self, wants: wire::BuildWantsContext) -> Result<Archive, BuildError> {
        let (sender, pieces) = mpsc::channel(BUFFERED_CHUNKS);
        let _asking = self.asking.lock().await;
        {
            let mut open = self.open.lock();
            open.check_connected()?;
            open.archives.push_back(sender);
        }
        self.send_event(Event::WantsContext(wants)).await?;
        let archive = stream::unfold(Some(pieces), |pieces| async {
            let mut pieces = pieces?;
            match pieces.recv().await {
                Some(Piece::Data(data)) => Some((Ok(data), Some(pieces))),
                Some(Piece::End) => None,
                None => Some((Err(io::Error::other(BuildError::Disconnected)), None)),
            }
        });
        Ok(archive.boxed())
    }

    pub(super) async fn ask(&self, question: Question) -> Result<wire::BuildAnswer, BuildError> {
        let (id, answer) = {
            let mut open = self.open.lock();
            open.check_connected()?;
            open.questions += 1;
            let (asked, answer) = oneshot::channel();
            let id = open.questions;
            open.answers.insert(id, asked);
            (id, answer)
        };
        self.send_event(Event::Question(wire::BuildQuestion { id, question: Some(question) })).await?;
        let answer = answer.await.map_err(|_| BuildError::Disconnected)?;
        if answer.problem.is_empty() { Ok(answer) } else { Err(BuildError::ClientFailed { reason: answer.problem }) }
    }

    async fn send_event(&self, what: Event) -> Result<(), BuildError> {
        self.events.send(event(what)).await.map_err(|_| BuildError::Disconnected)
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;

    use super::*;

    fn question(text: &str) -> Question {
        Question::Commit(text.to_owned())
    }

    #[tokio::test]
    async fn answers_and_archives_reach_those_who_asked() {
        let (events, mut reported) = mpsc::channel(16);
        let (parts, mut input) = mpsc::channel(16);
        let caller = Caller::new(events);
        let input = stream::poll_fn(move |context| input.poll_recv(context)).boxed();
        let answer = |id, commit: &str| {
            Ok(Part::Answer(wire::BuildAnswer { id, commit: commit.to_owned(), ..Default::default() }))
        };
        let data = |text: &'static str| Ok(Part::Context(Bytes::from_static(text.as_bytes())));
        let end = || Ok(Part::End(wire::BuildContextEnd {}));
        let answers = async {
            for _ in 0..4 {
                reported.recv().await.expect("a question");
            }
            // Includes an unsolicited response.
            let all = [answer(9, "x"), answer(2, "two"), data("a"), answer(1, "one"), data("b"), end(), data("c")];
            for part in all.into_iter().chain([Err(io::Error::other("it broke off"))]) {
                parts.send(part).await.expect("it listens");
            }
        };
        let whole = async |archive: Result<Archive, BuildError>| {
            let pieces: Result<Vec<Bytes>, _> = archive.expect("asked for").try_collect().await;
            pieces.map(|pieces| pieces.concat()).map_err(|error| error.to_string())
        };
        let asked = async {
            let wants = wire::BuildWantsContext::default;
            let (one, two, first, second) = tokio::join!(
                caller.ask(question("one")),
                caller.ask(question("two")),
                async { whole(caller.archive(wants()).await).await },
                async { whole(caller.archive(wants()).await).await },
            );
            assert_eq!((one.expect("told").commit, two.expect("told").commit), ("one".to_owned(), "two".to_owned()));
            assert_eq!((first, second), (Ok(b"ab".to_vec()), Err(BuildError::Disconnected.to_string())));
            assert_eq!(caller.ask(question("three")).await.unwrap_err().to_string(), "it broke off");
        };
        tokio::select! {
            ((), ()) = async { tokio::join!(asked, answers) } => {}
            never = caller.listen(input) => match never {},
        }
    }
}
