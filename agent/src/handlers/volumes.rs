//! Handles requests about this node's volumes, and checks which host paths exist.

use std::{
    io::{self, BufWriter, Read, Write},
    path::Path,
    sync::Arc,
};

use bytes::{Buf, Bytes};
use futures::StreamExt;
use roster_agent_containers::linux::{LinuxRuntime, Source, VolumeError, WantedVolume};
use roster_agent_image::Archive;
use roster_archive::TreeError;
use roster_model::{id::VolumeName, spec::VolumeSpec};
use roster_proto::wire::{self, volume_answer::Answer, volume_request::Request};
use roster_util::error::Chain;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, mpsc},
};

use super::{HostHandlers, files::PART, volume_moves};
use crate::session::Failure;

/// Number of volumes per part of a response.
const VOLUMES_PER_PART: usize = 1000;

/// Limits concurrent path lookups. The leader checks paths periodically, and a hung file server must not consume one
/// thread after another.
static LOOKUPS: Semaphore = Semaphore::const_new(16);

pub(super) type Answers = mpsc::Sender<wire::VolumeAnswer>;

pub(super) async fn answer(
    host: &HostHandlers,
    request: Request,
    archive: Archive,
    answers: Answers,
) -> Result<(), Failure> {
    let runtime = &host.runtime;
    match request {
        Request::Receive(order) => volume_moves::receive(host, order, answers).await,
        Request::Send(order) => volume_moves::send(host, order, archive, answers).await,
        Request::Rename(order) => volume_moves::rename(host, order).await,
        Request::List(wire::VolumesHere { names, measure }) => {
            let found = runtime.volumes(parsed(names)?, measure).await?;
            for volumes in found.chunks(VOLUMES_PER_PART) {
                let volumes = volumes.iter().cloned().map(Into::into).collect();
                // The caller may have disconnected.
                _ = answers.send(output(Answer::List(wire::NodeVolumes { volumes }))).await;
            }
            Ok(())
        }
        Request::Remove(wire::VolumeNames { names }) => {
            for name in parsed(names)? {
                runtime.remove_volume(name).await?;
            }
            Ok(())
        }
        Request::Identify(wire::VolumeIdentities { volumes }) => {
            let mut first_error = Ok(());
            for (name, identity) in volumes {
                first_error = first_error.and(runtime.identify_volume(parse(name)?, identity.into()).await);
            }
            Ok(first_error?)
        }
        Request::Export(place) => {
            let out = BufWriter::with_capacity(PART, Outlet(answers));
            Ok(runtime.export_volume(&wanted(place)?, out).await?)
        }
        Request::Import(place) => {
            let incoming = Incoming { archive, runtime: Handle::current(), current: Bytes::new() };
            Ok(runtime.import_volume(&wanted(place)?, incoming).await?)
        }
        Request::Missing(wire::PathList { paths }) => {
            let busy = |_| Failure::Unavailable("earlier path lookups are still waiting for a file system".to_owned());
            let (permit, runtime) = (LOOKUPS.try_acquire().map_err(busy)?, Arc::clone(runtime));
            let lists = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                inspect(&runtime, paths)
            })
            .await;
            for list in lists.map_err(|error| Failure::Unavailable(format!("the path lookup failed: {error}")))? {
                _ = answers.send(output(list)).await;
            }
            Ok(())
        }
    }
}

fn inspect(runtime: &LinuxRuntime, paths: Vec<String>) -> [Answer; 3] {
    let found: Vec<_> = paths.into_iter().map(|path| (runtime.inspect_source(Path::new(&path)), path)).collect();
    let those = |wanted: fn(Option<Source>) -> bool| wire::PathList {
        paths: found.iter().filter(|(source, _)| wanted(*source)).map(|(_, path)| path.clone()).collect(),
    };
    [
        Answer::Missing(those(|source| source.is_none())),
        Answer::Empty(those(|source| source.is_some_and(|source| source.is_empty))),
        Answer::Created(those(|source| source.is_some_and(|source| source.is_created))),
    ]
}

pub(super) fn output(answer: Answer) -> wire::VolumeAnswer {
    wire::VolumeAnswer { answer: Some(answer) }
}

pub(super) fn parse(name: String) -> Result<VolumeName, Failure> {
    VolumeName::new(name).map_err(|error| Failure::Invalid(error.to_string()))
}

pub(super) fn parsed(names: Vec<String>) -> Result<Vec<VolumeName>, Failure> {
    names.into_iter().map(parse).collect()
}

pub(super) fn wanted(wire::VolumePlace { name, spec, identity }: wire::VolumePlace) -> Result<WantedVolume, Failure> {
    let file_system = VolumeSpec::from(spec.unwrap_or_default()).file_system;
    Ok(WantedVolume { name: parse(name)?, file_system, identity: identity.map(Into::into) })
}

/// Sends output to the caller, with backpressure.
struct Outlet(Answers);

impl Write for Outlet {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let piece = &data[..data.len().min(PART)];
        let sent = self.0.blocking_send(output(Answer::Data(piece.to_vec().into())));
        sent.map(|()| piece.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the uploaded archive, on a thread that may block.
struct Incoming {
    archive: Archive,
    runtime: Handle,
    current: Bytes,
}

impl Read for Incoming {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            match self.runtime.block_on(self.archive.next()) {
                Some(piece) => self.current = piece?,
                None => return Ok(0),
            }
        }
        let length = self.current.len().min(buffer.len());
        self.current.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

impl From<VolumeError> for Failure {
    fn from(error: VolumeError) -> Self {
        match error {
            VolumeError::Impossible { .. } | VolumeError::Missing { .. } => Failure::Precondition(error.to_string()),
            VolumeError::Failed { .. } => Failure::Unavailable(error.to_string()),
            VolumeError::Tree(error @ TreeError::Archive(_)) => Failure::Invalid(error.to_string()),
            VolumeError::Tree(error) => Failure::Unavailable(Chain(&error).to_string()),
        }
    }
}
