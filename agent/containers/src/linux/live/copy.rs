//! Copies files into and out of a container, as tar archives.
//!
//! The agent reads and writes the files from outside, so the container needs no tar. Processes that change the tree
//! concurrently can redirect it only to other files of the same container ([`roster_archive::Root`]).

use std::{
    io::Read,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use futures::StreamExt;
use roster_archive::{LeftOut, Root, Target, pack, unpack};
use roster_model::live::INPUT_WINDOW;
use roster_proto::wire::{self, live_input::Input, live_output::Output};
use roster_util::chunks;
use roster_util::task::blocking;
use tokio::sync::mpsc;

use super::{LiveError, LiveInput, LiveOutput, output_message};

/// Chunk size of an outgoing archive.
const PIECE: usize = 256 * 1024;

pub(in crate::linux) async fn copy_out(root: Root, wanted: wire::CopyOut, output: LiveOutput) -> Result<(), LiveError> {
    let archive = chunks::writer(output.clone(), PIECE, |chunk| output_message(Output::Stdout(chunk)));
    let left_out = blocking(move || pack(&root, Path::new(&wanted.path), wanted.follow, archive)).await?;
    end(left_out, &output).await
}

pub(in crate::linux) async fn copy_in(
    root: Root,
    wanted: wire::CopyIn,
    mut input: LiveInput,
    output: LiveOutput,
) -> Result<(), LiveError> {
    // The capacity is generous, because the caller's flow-control window bounds the bytes.
    let (pieces, archive) = mpsc::channel(1024);
    let archive = acknowledging(archive, output.clone());
    let path = PathBuf::from(wanted.path);
    let target = match wanted.archive {
        true => Target::Within(path),
        false => Target::Copy { path, contents: wanted.contents },
    };
    let unpacked = blocking(move || unpack(&root, &target, archive));
    let fed = async {
        loop {
            match input.next().await {
                Some(Ok(Input::Data(data))) => _ = pieces.send(Some(data)).await,
                Some(Ok(Input::End(_))) => _ = pieces.send(None).await,
                Some(Ok(Input::Resize(_) | Input::Signal(_) | Input::Detach(_))) => {}
                Some(Err(why)) => return LiveError::BrokenOff(why),
                None => return LiveError::BrokenOff("its input ended unexpectedly".to_owned()),
            }
        }
    };
    tokio::select! {
        unpacked = unpacked => unpacked?,
        broken = fed => return Err(broken),
    }
    end(LeftOut::default(), &output).await
}

async fn end(left_out: LeftOut, output: &LiveOutput) -> Result<(), LiveError> {
    let exit = wire::LiveExit { code: 0, message: left_out.words().unwrap_or_default() };
    // If this fails, the client is gone.
    let _ = output.send(output_message(Output::Exit(exit))).await;
    Ok(())
}

/// A reader of the caller's data, which acknowledges the chunks that it takes.
fn acknowledging(mut archive: mpsc::Receiver<Option<Bytes>>, output: LiveOutput) -> impl Read {
    let mut unacknowledged = 0;
    chunks::reader(move || {
        let chunk = chunks::receive(&mut archive)?;
        unacknowledged += chunk.as_ref().map_or(0, Bytes::len) as u64;
        if unacknowledged >= INPUT_WINDOW / 4 {
            let taken = wire::LiveTaken { bytes: std::mem::take(&mut unacknowledged), closed: false };
            chunks::send(&output, output_message(Output::Taken(taken)))?;
        }
        Ok(chunk)
    })
}
