//! `cp`: copies files to and from a container.

use std::{
    fs::File,
    path::{self, Path, PathBuf},
};

use bytes::Bytes;
use roster_archive::{Root, Target, TreeError, pack, pack::means_contents, unpack};
use roster_client::Transport;
use roster_ctl_common::{
    error::{Error, Outcome},
    live_call::{Call, next},
};
use roster_model::live::INPUT_WINDOW;
use roster_proto::wire::{self, live_client::LiveClient, live_input::Input, live_output::Output, live_work::Work};
use roster_util::task::{Blocking, start_blocking};
use roster_util::{chunks, error::chain};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{Semaphore, mpsc},
};
use tonic::Streaming;

use crate::{
    cli::{Cp, Place},
    console::output_file,
    containers::live::session::{grant, say},
};

/// The size of an archive chunk, and how many chunks may be queued.
const CHUNK_BYTES: u32 = 128 * 1024;
const QUEUED_CHUNKS: usize = 8;

pub(crate) async fn run(args: Cp, mut client: LiveClient<Transport>) -> Result<Outcome, Error> {
    let Cp { follow_link: follow, failed, source, destination } = args;
    match (source, destination) {
        (Place::Inside { target, path }, Place::Inside { .. }) => Err(Error::Usage(format!(
            "one of the two paths must be local: copy {target}:{path} to a local directory first, or pipe one `rctl cp` with - into \
             another"
        ))),
        (Place::Inside { target, path }, to) => {
            let contents = means_contents(Path::new(&path));
            let work = Work::CopyOut(wire::CopyOut { path, follow });
            let call = Call::open(&mut client, target, failed, work).await?;
            match to {
                Place::Here(to) => unpacked(call.replies, to, contents).await,
                _ => streamed(call.replies).await,
            }
        }
        (from, Place::Inside { target, path }) => {
            let (archive, contents) = match &from {
                Place::Here(from) => (false, means_contents(from)),
                _ => (true, false),
            };
            let work = Work::CopyIn(wire::CopyIn { path, archive, contents });
            // Report a missing source before anything happens in the container.
            let packed = match from {
                Place::Here(from) => Some(packed(&from, follow || contents)?),
                _ => None,
            };
            let call = Call::open(&mut client, target, failed, work).await?;
            sent(call, packed).await
        }
        _ => Err(Error::Usage("neither path is in a container: write TARGET:PATH for the one that is".to_owned())),
    }
}

fn done(exit: &wire::LiveExit) -> Outcome {
    if !exit.message.is_empty() {
        anstream::eprintln!("{}", exit.message);
    }
    Outcome::Done
}

fn tree_error(error: TreeError) -> Error {
    Error::Refused(chain(&error))
}

/// Streams the archive to standard output.
async fn streamed(mut replies: Streaming<wire::LiveResponse>) -> Result<Outcome, Error> {
    let mut stdout = tokio::io::stdout();
    loop {
        match next(&mut replies).await? {
            Output::Stdout(data) => {
                stdout.write_all(&data).await.map_err(|error| Error::io("cannot write the archive", error))?;
            }
            Output::Exit(exit) => {
                stdout.flush().await.map_err(|error| Error::io("cannot write the archive", error))?;
                return Ok(done(&exit));
            }
            Output::Stderr(_) | Output::Taken(_) | Output::Detached(_) => {}
        }
    }
}

/// The local destination. The container's files are untrusted, so no symlink is followed while extracting.
fn place(to: &Path, contents: bool) -> Result<(Root, Target), Error> {
    let open = |dir: &Path| {
        let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
        File::open(dir).map_err(|error| Error::io(format!("cannot open {}", dir.display()), error))
    };
    if to.is_dir() {
        return Ok((Root::strict(open(to)?), Target::Copy { path: PathBuf::new(), contents }));
    }
    let to = &output_file::meant(to, "write - for an archive on standard output")?;
    let Some(name) = to.file_name() else {
        return Err(Error::Usage(format!("there is no directory {}", to.display())));
    };
    let parent = to.parent().unwrap_or(Path::new(""));
    // Keep a trailing slash, which requires the destination to be a directory.
    let mut path = name.to_owned();
    if to.as_os_str().as_encoded_bytes().ends_with(b"/") {
        path.push("/");
    }
    Ok((Root::strict(open(parent)?), Target::Copy { path: path.into(), contents }))
}

async fn unpacked(mut replies: Streaming<wire::LiveResponse>, to: PathBuf, contents: bool) -> Result<Outcome, Error> {
    let (root, target) = place(&to, contents)?;
    let (pieces, mut archive) = mpsc::channel(QUEUED_CHUNKS);
    let archive = chunks::reader(move || chunks::receive(&mut archive));
    let mut unpacking = start_blocking(move || unpack(&root, &target, archive));
    let mut received = Box::pin(async {
        loop {
            match next(&mut replies).await? {
                // If the receiver is gone, the extraction reports why.
                Output::Stdout(data) => _ = pieces.send(Some(data)).await,
                Output::Exit(exit) => {
                    let _ = pieces.send(None).await;
                    return Ok::<_, Error>(exit);
                }
                Output::Stderr(_) | Output::Taken(_) | Output::Detached(_) => {}
            }
        }
    });
    tokio::select! {
        unpacked = &mut unpacking => match unpacked {
            // The archive is incomplete: prefer the remote side's error, which says why.
            Err(error @ (TreeError::Archive(_) | TreeError::BrokenOff(_))) => {
                received.await?;
                Err(tree_error(error))
            }
            Err(error) => Err(tree_error(error)),
            Ok(()) => Err(Error::Refused("received unexpected data after the archive".to_owned())),
        },
        received = &mut received => {
            let exit = received?;
            unpacking.await.map_err(tree_error)?;
            Ok(done(&exit))
        }
    }
}

type Packed = (mpsc::Receiver<Bytes>, Blocking<Result<(), TreeError>>);

/// Starts archiving a local path, and returns the stream of chunks.
fn packed(from: &Path, follow: bool) -> Result<Packed, Error> {
    let cannot = |error| Error::io(format!("cannot copy {}", from.display()), error);
    from.symlink_metadata().map_err(cannot)?;
    let whole = Root::whole(File::open("/").map_err(cannot)?);
    let absolute = path::absolute(from).map_err(cannot)?;
    let (pieces, archive) = mpsc::channel(QUEUED_CHUNKS);
    let packing = start_blocking(move || {
        let left_out = pack(&whole, &absolute, follow, chunks::writer(pieces, CHUNK_BYTES as usize, |chunk| chunk))?;
        if let Some(words) = left_out.words() {
            anstream::eprintln!("{words}");
        }
        Ok(())
    });
    Ok((archive, packing))
}

/// Sends the archive, or standard input, within the flow control window.
async fn sent(mut call: Call, mut packed: Option<Packed>) -> Result<Outcome, Error> {
    let credit = Semaphore::new(INPUT_WINDOW as usize);
    let requests = call.requests;
    let sending = async {
        let mut stdin = tokio::io::stdin();
        let mut buffer = vec![0; CHUNK_BYTES as usize];
        loop {
            let data = match &mut packed {
                Some((archive, _)) => archive.recv().await.unwrap_or_default(),
                None => {
                    let read = stdin.read(&mut buffer).await;
                    let read = read.map_err(|error| Error::io("cannot read standard input", error))?;
                    Bytes::copy_from_slice(&buffer[..read])
                }
            };
            if data.is_empty() {
                break;
            }
            let Ok(room) = credit.acquire_many(u32::try_from(data.len()).unwrap_or(CHUNK_BYTES)).await else { break };
            room.forget();
            if !say(&requests, Input::Data(data)).await {
                break;
            }
        }
        if let Some((_, packing)) = &mut packed {
            // Do not signal the end after an error: a partial archive must not look complete.
            packing.await.map_err(tree_error)?;
        }
        say(&requests, Input::End(wire::LiveEnd {})).await;
        std::future::pending::<Result<std::convert::Infallible, Error>>().await
    };
    let answered = async {
        loop {
            match next(&mut call.replies).await? {
                Output::Taken(taken) => grant(&credit, &taken),
                Output::Exit(exit) => return Ok(done(&exit)),
                Output::Stdout(_) | Output::Stderr(_) | Output::Detached(_) => {}
            }
        }
    };
    tokio::select! {
        answered = answered => answered,
        failed = sending => match failed? {},
    }
}
