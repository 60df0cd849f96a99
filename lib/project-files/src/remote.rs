//! Files on a node: a mount of a stored directory, an image of sent files, or the source of a bind mount.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
};

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, LocalBoxStream},
};
use roster_proto::wire::{ProjectFile, ProjectFilesRequest, ProjectFilesResponse, project_files_request::Operation};
use tonic::Status;

use crate::{
    error::Error,
    listing::{Listing, Record, Records, join},
    messages::{batches, decode, decode_all, decode_path, encode, encode_path},
};

/// The directory of a volume with the containers' versions that merges have replaced.
pub const REPLACED: &str = "replaced";

pub type Responses = LocalBoxStream<'static, Result<ProjectFilesResponse, Status>>;

/// Carries out `Volumes.ProjectFiles`.
pub trait Channel: Debug {
    fn call(&self, request: ProjectFilesRequest) -> Responses;
}

#[derive(Debug)]
pub struct Remote<'a> {
    pub channel: &'a dyn Channel,
    /// The fields that all requests have in common.
    pub location: ProjectFilesRequest,
}

impl Remote<'_> {
    fn call(&self, operation: Operation, files: Vec<ProjectFile>) -> Responses {
        self.channel.call(ProjectFilesRequest { operation: operation.into(), files, ..self.location.clone() })
    }

    async fn collect(&self, operation: Operation, files: Vec<ProjectFile>) -> Result<ProjectFilesResponse, Error> {
        let (mut responses, mut all) = (self.call(operation, files), ProjectFilesResponse::default());
        while let Some(response) = responses.try_next().await? {
            all.files.extend(response.files);
            all.merged_images.extend(response.merged_images);
            all.is_as_sent |= response.is_as_sent;
            all.has_conflicts |= response.has_conflicts;
        }
        Ok(all)
    }

    /// The result has the files of all responses, and the other fields of the last.
    async fn in_batches(&self, operation: Operation, files: Vec<ProjectFile>) -> Result<ProjectFilesResponse, Error> {
        let mut all = ProjectFilesResponse::default();
        for batch in batches(files) {
            let mut response = self.collect(operation, batch).await?;
            all.files.append(&mut response.files);
            all = ProjectFilesResponse { files: all.files, ..response };
        }
        Ok(all)
    }

    async fn for_paths(&self, operation: Operation, paths: &BTreeSet<PathBuf>) -> Result<Listing, Error> {
        Ok(decode_all(self.in_batches(operation, encode_paths(paths)).await?.files)?)
    }

    /// All files of an image.
    pub async fn list(&self) -> Result<Listing, Error> {
        Ok(decode_all(self.collect(Operation::List, Vec::new()).await?.files)?)
    }

    /// A stored directory's records, and the image that each service last merged.
    pub(crate) async fn records(&self) -> Result<(Records, BTreeMap<String, String>), Error> {
        let response = self.collect(Operation::List, Vec::new()).await?;
        Ok((decode_records(response.files)?, response.merged_images))
    }

    /// Whether this image is the last that each service has merged, and all of it has arrived.
    pub async fn has_merged_only(&self, image: &str) -> Result<bool, Error> {
        let ProjectFilesResponse { merged_images, has_conflicts, .. } =
            self.collect(Operation::Recorded, Vec::new()).await?;
        Ok(!has_conflicts && !merged_images.is_empty() && merged_images.values().all(|other| other == image))
    }

    /// The merged files that a container has deleted.
    pub async fn deleted(&self) -> Result<Listing, Error> {
        Ok(decode_all(self.collect(Operation::Deleted, Vec::new()).await?.files)?)
    }

    /// The containers' versions that merges have replaced: see [`crate::listing::split_time`].
    pub async fn replaced(&self) -> Result<Listing, Error> {
        Ok(decode_all(self.collect(Operation::Replaced, Vec::new()).await?.files)?)
    }

    /// The versions that the merge at this time has replaced.
    pub fn replaced_at(&self, time: &Path) -> Result<Self, Error> {
        let subpath = replaced_subpath(time, &decode_path(&self.location.subpath)?).into_os_string().into_vec().into();
        Ok(Self { channel: self.channel, location: ProjectFilesRequest { subpath, ..self.location.clone() } })
    }

    /// The paths as they were last merged.
    pub(crate) async fn recorded(&self, paths: &BTreeSet<PathBuf>) -> Result<Records, Error> {
        Ok(self.recorded_with_images(paths).await?.0)
    }

    /// The records of `paths`, which must not be empty, and the image that each service last merged.
    pub(crate) async fn recorded_with_images(
        &self,
        paths: &BTreeSet<PathBuf>,
    ) -> Result<(Records, BTreeMap<String, String>), Error> {
        let response = self.in_batches(Operation::Recorded, encode_paths(paths)).await?;
        Ok((decode_records(response.files)?, response.merged_images))
    }

    /// The paths as they are now.
    pub async fn inspect(&self, paths: &BTreeSet<PathBuf>) -> Result<Listing, Error> {
        self.for_paths(Operation::Inspect, paths).await
    }

    /// What containers have written at and below the paths, without the contents of new directories.
    pub(crate) async fn scan(&self, paths: &BTreeSet<PathBuf>) -> Result<Listing, Error> {
        self.for_paths(Operation::Scan, paths).await
    }

    pub async fn is_as_sent(&self) -> Result<bool, Error> {
        Ok(self.collect(Operation::Verify, Vec::new()).await?.is_as_sent)
    }

    /// For the operations that take versions, and return nothing.
    pub(crate) async fn send(&self, operation: Operation, versions: &Listing) -> Result<(), Error> {
        self.in_batches(operation, versions.iter().map(|(path, entry)| encode(path, entry)).collect()).await.map(drop)
    }

    /// Names all directories in which Git tracks nothing.
    pub(crate) async fn set_untracked(&self, directories: &BTreeSet<PathBuf>) -> Result<(), Error> {
        self.collect(Operation::SetUntracked, encode_paths(directories)).await.map(drop)
    }

    /// Streams the contents of those files that still exist. A response with a file begins that file's data.
    pub(crate) fn read(&self, paths: &BTreeSet<PathBuf>) -> LocalBoxStream<'_, Result<ProjectFilesResponse, Status>> {
        stream::iter(batches(encode_paths(paths))).flat_map(|batch| self.call(Operation::Read, batch)).boxed_local()
    }
}

fn encode_paths(paths: &BTreeSet<PathBuf>) -> Vec<ProjectFile> {
    paths.iter().map(|path| encode_path(path)).collect()
}

pub(crate) fn replaced_subpath(time: &Path, subpath: &Path) -> PathBuf {
    join(&Path::new(REPLACED).join(time), subpath)
}

fn decode_records(files: Vec<ProjectFile>) -> Result<Records, Error> {
    let mut records = Vec::new();
    for file in files {
        let ProjectFile { is_kept, is_of_nested_mount, .. } = file;
        let (path, entry) = decode(file)?;
        records.push((path, Record { is_kept, is_of_nested_mount, ..Record::new(entry) }));
    }
    Ok(records.into_iter().collect())
}
