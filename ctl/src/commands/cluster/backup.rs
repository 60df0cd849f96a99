//! `cluster backup` and `cluster restore`: stream the state between a file and the cluster.

use std::{fmt::Write, path::Path};

use futures::StreamExt;
use roster_client::{ConnectOptions, Transport};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    text::{bytes, counted},
};
use roster_model::time::Timestamp;
use roster_proto::wire::{self, cluster_client::ClusterClient};
use tokio::io::{AsyncRead, AsyncWriteExt};
use tokio_util::io::ReaderStream;

use crate::{cli::Restore, console::output_file};

/// Well below gRPC's 4 MiB message limit, and large enough that the overhead is negligible.
const CHUNK: usize = 256 << 10;

pub(super) async fn backup(file: &Path, client: &mut ClusterClient<Transport>) -> Result<Outcome, Error> {
    if file == Path::new("-") {
        let mut out = tokio::io::stdout();
        copy(client, &mut out).await?;
        return Ok(Outcome::Done);
    }
    let file = &output_file::meant(file, "write - for standard output")?;
    // Write to a temporary file next to it, so that an earlier backup survives until this one is complete.
    let unfinished = unfinished(file)?;
    let written = async {
        let mut out = tokio::fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&unfinished)
            .await
            .map_err(|error| Error::io(format!("cannot write {}", unfinished.display()), error))?;
        let size = copy(client, &mut out).await?;
        let finish = async {
            out.sync_all().await?;
            tokio::fs::rename(&unfinished, file).await
        };
        finish.await.map_err(|error| Error::io(format!("cannot write {}", file.display()), error))?;
        Ok(size)
    };
    match written.await {
        Ok(size) => {
            write_out(&format!(
                "Wrote {} to {}. It contains the keys to the cluster and to its secrets: protect it like a password.\n",
                bytes(size),
                file.display()
            ))?;
            Ok(Outcome::Done)
        }
        Err(error) => {
            // The original error matters more than a failed cleanup.
            let _ = tokio::fs::remove_file(&unfinished).await;
            Err(error)
        }
    }
}

fn unfinished(file: &Path) -> Result<std::path::PathBuf, Error> {
    let name = file.file_name().ok_or_else(|| Error::Usage(format!("{} is not a file to write", file.display())))?;
    Ok(file.with_file_name(format!(".{}.{}", name.to_string_lossy(), std::process::id())))
}

async fn copy(
    client: &mut ClusterClient<Transport>,
    out: &mut (impl tokio::io::AsyncWrite + Unpin),
) -> Result<u64, Error> {
    let mut pieces = client.backup(wire::BackupRequest {}).await?.into_inner();
    let mut size = 0;
    while let Some(piece) = pieces.message().await? {
        size += piece.data.len() as u64;
        out.write_all(&piece.data).await.map_err(|error| Error::io("cannot write the backup", error))?;
    }
    out.flush().await.map_err(|error| Error::io("cannot write the backup", error))?;
    if size == 0 { Err(Error::Refused("the controller sent an empty backup".to_owned())) } else { Ok(size) }
}

pub(super) async fn restore(args: Restore, options: &ConnectOptions) -> Result<Outcome, Error> {
    let Restore { file, force, advertise, name } = args;
    let file = file.as_path();
    let archive: Box<dyn AsyncRead + Send + Unpin> = match file == Path::new("-") {
        true => Box::new(tokio::io::stdin()),
        false => {
            let open = tokio::fs::File::open(file).await;
            Box::new(open.map_err(|error| Error::io(format!("cannot open the backup {}", file.display()), error))?)
        }
    };
    let (tell, failure) = tokio::sync::oneshot::channel();
    let mut tell = Some(tell);
    let pieces = ReaderStream::with_capacity(archive, CHUNK)
        .map(move |chunk| match chunk {
            Ok(data) => Some(wire::RestoreRequest { data, ..Default::default() }),
            Err(error) => {
                if let Some(tell) = tell.take() {
                    // Fails only if the call has already failed.
                    let _ = tell.send(error);
                }
                None
            }
        })
        .take_while(|piece| std::future::ready(piece.is_some()))
        .filter_map(std::future::ready);
    let first = wire::RestoreRequest {
        force,
        name: name.unwrap_or_default(),
        address: advertise.unwrap_or_default(),
        ..Default::default()
    };
    let parts = futures::stream::once(std::future::ready(first)).chain(pieces);
    let answer = roster_client::local(options).await?.restore(parts).await;
    // A read error matters more than the controller's complaint about the truncated file.
    if let Ok(error) = failure.await {
        return Err(Error::io(format!("cannot read {}", file.display()), error));
    }
    let reported = answer?.into_inner();
    let mut out = format!(
        "Restored cluster {} from the backup of {} (by release {}): {} and {}. This host's controller is its only one, at \
         version {}.\n",
        reported.cluster,
        Timestamp(reported.backed_up_at),
        reported.release,
        counted(reported.services as usize, "service"),
        counted(reported.nodes as usize, "node"),
        reported.version,
    );
    out += "Users who were added after the backup have no access: check `rctl user ls`.\n";
    if reported.without_files {
        out += "The backup had no key to the secrets and configs: create them again with `rctl secret create`, and apply the \
                stacks that use any.\n";
    }
    if !reported.forgotten.is_empty() {
        let _ = writeln!(
            out,
            "The earlier controllers ({}) are no longer part of it. Run `rctl cluster leave --force` on each before it joins \
             again: none may run with its old data. `rctl token create --role controller` lets them join.",
            reported.forgotten.join(", ")
        );
    }
    write_out(&out)?;
    Ok(Outcome::Done)
}
