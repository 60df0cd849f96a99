//! Interactive container sessions (exec, attach, copy): selects one task and relays messages between the caller and its
//! agent.
//!
//! Guarantees: requests are validated before they reach an agent; a caller is never more than [`INPUT_WINDOW`] ahead,
//! so its signals and terminal resizes always get through; a caller that disconnects without detaching cancels the
//! request, which stops what it started. Deliberately absent: buffering beyond that window, and retries.

mod target;

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use roster_controller_core::state::ClusterState;
use roster_model::live::{INPUT_WINDOW, LAST_SIGNAL, MAX_PATH, MAX_WORD, MAX_WORDS};
use roster_proto::wire::{
    self, live_input::Input, live_output::Output, live_request, live_response, live_server::Live, live_work::Work,
    request::Request as AgentRequest,
};
use tokio::sync::mpsc;
use tonic::{Request, Status, Streaming};

use self::target::Found;
pub(crate) use self::target::TargetError;
use super::{Api, kept};
use crate::{
    nodes::broker::{Answer, Part, Upload},
    rpc::{
        forward::Origin,
        reply::{self, Reply, ReplyStream},
    },
};

/// Timeout for the caller's first message, which says what to do.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

type Replies = mpsc::Sender<Result<wire::LiveResponse, Status>>;

#[tonic::async_trait]
impl Live for Api {
    type OpenStream = ReplyStream<wire::LiveResponse>;

    async fn open(&self, request: Request<Streaming<wire::LiveRequest>>) -> Reply<Self::OpenStream> {
        let caller = request.extensions().get::<Origin>().map_or_else(String::new, |origin| origin.caller.clone());
        let mut input = request.into_inner();
        let first = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, input.message()).await.map_err(|_| {
            Status::deadline_exceeded("timed out waiting for the first message: it must say what to do")
        })??;
        let Some(live_request::Part::Begin(begin)) = first.and_then(|first| first.part) else {
            return Err(Status::invalid_argument("the first message must say what to do, and where"));
        };
        let work = checked(begin.work)?;
        let state = self.cluster.read();
        let is_copy = matches!(work, Work::CopyIn(_) | Work::CopyOut(_));
        let stopped = if is_copy { super::plain::stopped(self, &state, &begin.target).await? } else { None };
        let Found { task, others } = match stopped {
            Some(task) => Found { task, others: 0 },
            None => found(&state, &begin.target, begin.failed, &work)?,
        };
        let failure = if task.status.state.is_terminal() { kept::failure(&task) } else { String::new() };
        let Some(node) = &task.node else {
            return Err(Status::internal(format!("task {} has no node", task.id)));
        };
        // Arguments may be secret, so log only the program name.
        tracing::info!(%caller, task = %task.id, name = %task.name(), %node, what = what(&work), "opening a session in a container");
        let live = wire::TaskLive { task: task.id.to_string(), work: Some(wire::LiveWork { work: Some(work) }) };
        let (answer, upload) = self.broker.request_with_upload(node, AgentRequest::Live(live)).await?;
        let target = wire::LiveTarget {
            task: task.id.to_string(),
            name: task.name(),
            node: node.to_string(),
            others,
            failure,
            terminal: state.task_spec(&task).is_some_and(|spec| spec.tty),
        };
        Ok(reply::stream(&self.shutdown, |replies| async move {
            let reported = replies.send(Ok(response(live_response::Part::Target(target)))).await;
            if reported.is_err() {
                return Ok(());
            }
            let taken = AtomicU64::new(0);
            tokio::select! {
                message = pass_on(answer, &replies, &taken) => message,
                broken = feed(input, upload, &taken) => match broken? {},
            }
        }))
    }
}

/// The running task, or else the kept failed task if the operation works on failed containers.
fn found(state: &ClusterState, name: &str, failed: bool, work: &Work) -> Result<Found, Status> {
    let suits = match work {
        Work::Program(program) => program.tools,
        Work::CopyOut(_) => true,
        Work::CopyIn(_) | Work::Attach(_) | Work::Forward(_) => false,
    };
    let running = target::find(state, name).map_err(Status::from);
    if failed && !suits {
        return Err(Status::invalid_argument(
            "field failed: a failed container supports only `rctl debug` and copying files out",
        ));
    }
    match running {
        Ok(found) if !failed => Ok(found),
        Err(refusal) if !suits => Err(refusal),
        running => {
            let none = || running.map(|found| found.task);
            Ok(Found { task: kept::running_or_kept(state, name, failed, none)?, others: 0 })
        }
    }
}

fn response(part: live_response::Part) -> wire::LiveResponse {
    wire::LiveResponse { part: Some(part) }
}

/// Forwards the agent's output until it reports an exit or a detach.
async fn pass_on(mut answer: Answer, replies: &Replies, taken: &AtomicU64) -> Result<(), Status> {
    let mut ended = false;
    while let Some(part) = answer.next().await {
        let Part::Live(output) = part? else {
            return Err(Status::internal(format!("node {} sent an unexpected response", answer.node())));
        };
        if let Some(Output::Taken(now)) = &output.output {
            taken.fetch_add(now.bytes, Ordering::Relaxed);
        }
        if ended {
            return Err(Status::internal(format!("node {} sent data after the session ended", answer.node())));
        }
        ended = matches!(output.output, Some(Output::Exit(_) | Output::Detached(_)));
        if replies.send(Ok(response(live_response::Part::Output(output)))).await.is_err() {
            return Ok(());
        }
    }
    if ended {
        return Ok(());
    }
    Err(Status::unavailable(format!("node {} did not report an exit status", answer.node())))
}

/// Forwards the caller's input. Returns only on error: after the input ends, the response must still be awaited.
async fn feed(
    mut input: Streaming<wire::LiveRequest>,
    upload: Upload,
    taken: &AtomicU64,
) -> Result<std::convert::Infallible, Status> {
    let mut sent = 0u64;
    while let Some(message) = input.message().await? {
        let Some(live_request::Part::Input(wire::LiveInput { input: Some(input) })) = message.part else {
            return Err(Status::invalid_argument("after the first message only input may follow"));
        };
        match &input {
            Input::Data(data) => sent = sent.saturating_add(data.len() as u64),
            Input::Signal(signal) if !(1..=LAST_SIGNAL).contains(signal) => {
                return Err(Status::invalid_argument(format!("field signal: there is no signal {signal}")));
            }
            Input::End(_) | Input::Resize(_) | Input::Signal(_) | Input::Detach(_) => {}
        }
        if sent.saturating_sub(taken.load(Ordering::Relaxed)) > INPUT_WINDOW {
            return Err(Status::resource_exhausted(format!("more than {INPUT_WINDOW} bytes of input are in flight")));
        }
        if upload.send_input(wire::LiveInput { input: Some(input) }).await.is_err() {
            // The response gives the reason.
            break;
        }
    }
    let _kept_open = upload;
    std::future::pending().await
}

fn checked(work: Option<wire::LiveWork>) -> Result<Work, Status> {
    let work = work.and_then(|work| work.work).ok_or_else(|| Status::invalid_argument("field work: is missing"))?;
    match &work {
        Work::Attach(_) | Work::Forward(wire::Forward { port: 1..=65_535 }) => {}
        Work::Forward(_) => return Err(Status::invalid_argument("field port: must be from 1 to 65535")),
        Work::Program(program) => check_program(program).map_err(Status::invalid_argument)?,
        Work::CopyOut(wire::CopyOut { path, .. }) | Work::CopyIn(wire::CopyIn { path, .. }) => {
            if path.is_empty() || path.contains('\0') || path.len() > MAX_PATH {
                return Err(Status::invalid_argument(format!("field path: {path:?} is not a valid path")));
            }
        }
    }
    Ok(work)
}

fn check_program(program: &wire::Program) -> Result<(), String> {
    if program.args.first().is_none_or(String::is_empty) {
        return Err("field args: name a program to run".to_owned());
    }
    let words = program.args.iter().chain(&program.env).chain(&program.user).chain(&program.working_dir);
    let mut total = 0;
    for word in words {
        if word.contains('\0') {
            return Err(format!("{word:?} contains a NUL character"));
        }
        if word.len() > MAX_WORD {
            return Err(format!("an argument or variable has {} bytes, the kernel takes {MAX_WORD}", word.len()));
        }
        // Count as the kernel does: each string also takes a pointer.
        total += word.len() + 1 + size_of::<usize>();
    }
    if total > MAX_WORDS {
        return Err(format!("arguments and environment have {total} bytes in total, more than {MAX_WORDS}"));
    }
    if let Some(variable) =
        program.env.iter().find(|variable| variable.split_once('=').is_none_or(|(name, _)| name.is_empty()))
    {
        return Err(format!("field env: {variable:?} is not NAME=VALUE"));
    }
    if program.detached && program.input {
        return Err("field detached: a detached program cannot read standard input".to_owned());
    }
    match &program.working_dir {
        Some(dir) if !dir.starts_with('/') => Err(format!("field working_dir: {dir:?} must begin with /")),
        _ => Ok(()),
    }
}

fn what(work: &Work) -> &str {
    match work {
        Work::Program(program) => program.args.first().map_or("", String::as_str),
        Work::CopyOut(_) => "(copy out)",
        Work::CopyIn(_) => "(copy in)",
        Work::Attach(_) => "(attach)",
        Work::Forward(_) => "(port forward)",
    }
}
