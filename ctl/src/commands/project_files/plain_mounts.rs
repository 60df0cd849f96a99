//! The local files that a plain container mounts. It belongs to no stack, so it has no stored directories.

use std::{
    collections::BTreeSet,
    env,
    path::{Path, PathBuf},
};

use roster_client::Transport;
use roster_compose::has_content;
use roster_model::{
    id::{NodeId, StackName},
    spec::{Mount, TaskSpec, sent_files::is_never_sent},
};
use roster_proto::wire;

use super::cluster::{self, Nodes};
use crate::{
    cli::Settings,
    commands::sent_files::{self, SentFiles},
    error::Error,
    render::notice,
};

/// The sources with local files that stay bind mounts, each with the nodes that see those files.
#[derive(Debug, Default)]
pub(in crate::commands) struct LocalSources(Vec<(PathBuf, BTreeSet<String>)>);

impl LocalSources {
    /// Sends the read-only sources that the container's node would not see.
    pub(in crate::commands) async fn provide(
        task: &mut TaskSpec,
        settings: &Settings,
        transport: &Transport,
    ) -> Result<Self, Error> {
        let directory =
            env::current_dir().map_err(|error| Error::io("cannot determine the working directory", error))?;
        let relative = relative_sources(settings);
        let (mut this, mut sent) = (Self::default(), SentFiles::default());
        for mount in &mut task.mounts {
            let Mount::Bind { source, target, read_only, .. } = mount.clone() else { continue };
            let is_relative = source.canonicalize().is_ok_and(|path| relative.contains(&path));
            // Such as `$PWD/html`.
            let is_inside = source.starts_with(&directory) && directory.parent().is_some();
            let has_files = source.is_file() || source.is_dir() && has_content(&source).unwrap_or(true);
            if !has_files || !is_relative && !is_inside {
                continue;
            }
            let (stack, paths) = (StackName::of_containers().to_string(), vec![source.display().to_string()]);
            let request = wire::LocateFilesRequest { stack, paths, ..Default::default() };
            let found = cluster::locate(roster_client::volumes_over(transport.clone()), request).await?;
            let Some(nodes) = found.and_then(|found| Nodes::new(found, &source)) else { continue };
            let is_seen =
                nodes.with_checkout.iter().any(|node| settings.node.as_ref().is_none_or(|chosen| chosen == node));
            let may_be_data = nodes.written.contains(&source) || !is_relative && nodes.any_has(&source);
            let is_secret = source.file_name().is_some_and(is_never_sent);
            if read_only && !is_seen && !may_be_data && !is_secret && sent_files::is_sendable(&source) {
                notice::note(&format!("{} is sent for {}; later edits are not", source.display(), target.display()));
                *mount = Mount::Sent { image: sent.pack_source(&source)?, target, read_only };
            } else {
                this.0.push((source, nodes.with_checkout));
            }
        }
        sent.upload_over(transport).await?;
        Ok(this)
    }

    pub(in crate::commands) fn warn_unless_seen_by(&self, node: &NodeId) {
        for (source, _) in self.0.iter().filter(|(_, nodes)| !nodes.contains(node.as_str())) {
            notice::warn(&format!(
                "the container does not get the files in {}, but that path on node {node}, which may be empty. With \
                 `:ro`, up to 100 MiB are sent. To write to them, use a Compose file and `rctl run --build SERVICE`",
                source.display()
            ));
        }
    }
}

/// The existing sources that the options name by a relative path.
fn relative_sources(settings: &Settings) -> BTreeSet<PathBuf> {
    let short = settings.volume.iter().filter_map(|text| Some(text.split_once(':')?.0));
    let fields = settings.mount.iter().flat_map(|text| text.split(','));
    let long = fields.filter_map(|field| field.strip_prefix("source=").or(field.strip_prefix("src=")));
    short
        .chain(long)
        .map(Path::new)
        .filter(|path| path.is_relative())
        .filter_map(|path| path.canonicalize().ok())
        .collect()
}
