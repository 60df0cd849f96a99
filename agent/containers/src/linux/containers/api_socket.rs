//! Gives containers that mount Docker's socket a socket of their own.

use std::{
    borrow::Cow,
    fs, io,
    os::{fd::OwnedFd, unix::fs::FileTypeExt},
    path::Path,
    sync::Arc,
};

use roster_model::{
    assignment::Assignment,
    id::TaskId,
    spec::{Mount, docker_api},
};
use roster_runtime::sys;
use roster_shim::api_socket;

use super::Containers;
use crate::Phase;

impl Containers {
    /// Replaces the sources of the mounts that ask for the API. The socket does not exist until the shim binds it.
    pub(super) fn with_api_socket<'a>(&self, assignment: &'a Assignment) -> Cow<'a, Assignment> {
        let mut assignment = Cow::Borrowed(assignment);
        if assignment.spec.sources().any(asks_for_api) {
            let own = api_socket::path(&self.bundle(&assignment.task));
            for mount in &mut Arc::make_mut(&mut assignment.to_mut().spec).mounts {
                if let Mount::Bind { source, create_source, .. } = mount
                    && asks_for_api(source)
                {
                    (*source, *create_source) = (own.clone(), false);
                }
            }
        }
        assignment
    }

    /// Whether the result of [`Self::with_api_socket`] needs the socket.
    pub(super) fn has_api_socket(&self, assignment: &Assignment) -> bool {
        let own = api_socket::path(&self.bundle(&assignment.task));
        assignment.spec.sources().any(|source| source == own)
    }

    /// The running containers that have a socket.
    pub(in crate::linux) fn api_sockets(&self) -> io::Result<Vec<TaskId>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(self.config.run_dir.join("tasks"))? {
            let Some(task) = entry?.file_name().to_str().and_then(|name| TaskId::new(name).ok()) else { continue };
            if api_socket::descriptor(&self.bundle(&task))?.is_some()
                && matches!(self.phase(&task), Ok(Phase::Running(_)))
            {
                found.push(task);
            }
        }
        Ok(found)
    }

    /// A duplicate of the listening socket that the container's shim holds.
    pub(in crate::linux) fn api_listener(&self, task: &TaskId) -> io::Result<OwnedFd> {
        let (bundle, gone) = (self.bundle(task), || io::Error::other("the container is not running"));
        let shim = bundle.running()?.ok_or_else(gone)?.shim.pidfd()?.ok_or_else(gone)?;
        sys::pidfd_getfd(shim, api_socket::descriptor(&bundle)?.ok_or_else(gone)?)
    }
}

/// Where Docker runs too, a mount of its socket keeps that meaning.
fn asks_for_api(source: &Path) -> bool {
    let is_dockers = || fs::metadata(source).is_ok_and(|found| found.file_type().is_socket());
    docker_api::is_socket(source) && (source == Path::new(docker_api::OWN_SOCKET) || !is_dockers())
}

/// The assignment without the socket, for the steps that need all sources to exist.
pub(super) fn without(assignment: &Assignment) -> Cow<'_, Assignment> {
    let mut assignment = Cow::Borrowed(assignment);
    if assignment.spec.sources().any(asks_for_api) {
        let is_other = |mount: &Mount| !matches!(mount, Mount::Bind { source, .. } if asks_for_api(source));
        Arc::make_mut(&mut assignment.to_mut().spec).mounts.retain(is_other);
    }
    assignment
}
