//! Sessions in a container (`Live/Open`), with flow control of their input.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use roster_model::live::INPUT_WINDOW;
use roster_proto::wire::{
    self, live_client::LiveClient, live_input::Input, live_output::Output, live_request, live_response, live_work::Work,
};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::transport::Transport;

/// Input is sent in pieces of at most this size.
pub const PIECE: usize = 128 << 10;

/// The sending side of a session.
#[derive(Debug)]
pub struct Sender {
    requests: mpsc::Sender<wire::LiveRequest>,
    window: Arc<Semaphore>,
}

/// The receiving side of a session. It must be read for the sender to make progress.
#[derive(Debug)]
pub struct Receiver {
    responses: Streaming<wire::LiveResponse>,
    window: Arc<Semaphore>,
}

/// Opens a session in a running container.
pub async fn open(transport: &Transport, target: String, work: Work) -> Result<(Sender, Receiver), Status> {
    begin(transport, wire::LiveBegin { target, work: Some(wire::LiveWork { work: Some(work) }), failed: false }).await
}

pub async fn begin(transport: &Transport, begin: wire::LiveBegin) -> Result<(Sender, Receiver), Status> {
    let (requests, queue) = mpsc::channel(4);
    let begin = futures::stream::iter([wire::LiveRequest { part: Some(live_request::Part::Begin(begin)) }]);
    let responses =
        LiveClient::new(transport.clone()).open(begin.chain(ReceiverStream::new(queue))).await?.into_inner();
    let window = Arc::new(Semaphore::new(INPUT_WINDOW as usize));
    Ok((Sender { requests, window: window.clone() }, Receiver { responses, window }))
}

impl Sender {
    pub async fn send(&self, input: Input) {
        let part = live_request::Part::Input(wire::LiveInput { input: Some(input) });
        // If the session is over, the receiver learns why.
        _ = self.requests.send(wire::LiveRequest { part: Some(part) }).await;
    }

    pub async fn write(&self, mut data: Bytes) {
        while !data.is_empty() {
            let piece = data.split_to(data.len().min(PIECE));
            if let Ok(permits) = self.window.acquire_many(piece.len() as u32).await {
                permits.forget();
            }
            self.send(Input::Data(piece)).await;
        }
    }
}

impl Receiver {
    /// The next output. `Exit` and `Detached` are the last.
    pub async fn next(&mut self) -> Result<Output, Status> {
        loop {
            let response =
                self.responses.message().await?.ok_or_else(|| Status::unavailable("the session was cut off"))?;
            match response.part {
                Some(live_response::Part::Output(wire::LiveOutput { output: Some(Output::Taken(taken)) })) => {
                    self.window.add_permits(taken.bytes.min(INPUT_WINDOW) as usize);
                }
                Some(live_response::Part::Output(wire::LiveOutput { output: Some(output) })) => return Ok(output),
                _ => {}
            }
        }
    }
}
