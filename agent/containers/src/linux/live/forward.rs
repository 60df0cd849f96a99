//! Relays a TCP connection into a container, for `rctl port-forward`.

use std::io;

use bytes::BytesMut;
use futures::StreamExt;
use roster_proto::wire::{self, live_input::Input, live_output::Output};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::{LiveError, LiveInput, LiveOutput, PIECE, cannot, output_message};

pub(in crate::linux) async fn forward(
    connection: io::Result<TcpStream>,
    mut input: LiveInput,
    output: LiveOutput,
) -> Result<(), LiveError> {
    let connection = connection.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
    let (mut reader, mut writer) = connection.map_err(cannot("connect to the port"))?.into_split();
    // A failed send means that the caller has disconnected, which also ends its input.
    let send = async |message| _ = output.send(output_message(message)).await;
    let upstream = async {
        loop {
            // A write fails once the server has closed the connection. Its last response must still be read.
            match input.next().await {
                Some(Ok(Input::Data(data))) => {
                    let closed = writer.write_all(&data).await.is_err();
                    send(Output::Taken(wire::LiveTaken { bytes: data.len() as u64, closed })).await;
                }
                Some(Ok(Input::End(_))) => _ = writer.shutdown().await,
                Some(Ok(Input::Resize(_) | Input::Signal(_) | Input::Detach(_))) => {}
                Some(Err(why)) => return LiveError::BrokenOff(why),
                None => return LiveError::BrokenOff("its input ended unexpectedly".to_owned()),
            }
        }
    };
    let downstream = async {
        loop {
            let mut data = BytesMut::with_capacity(PIECE);
            if reader.read_buf(&mut data).await.map_err(cannot("read from the port"))? == 0 {
                send(Output::Exit(wire::LiveExit::default())).await;
                return Ok(());
            }
            send(Output::Stdout(data.freeze())).await;
        }
    };
    tokio::select! {
        closed = downstream => closed,
        broken = upstream => Err(broken),
    }
}
