//! Steps that change files without running anything: COPY, ADD, WORKDIR.
//!
//! Such a step mounts the stage's layers so far, `below`, as an overlay file system, and changes the files through that
//! mount. The overlay's upper directory becomes the new layer. `work` is the step's temporary directory, which contains
//! `mount_point`. A step returns its layer, if it needs one, and whether it was cached.
//!
//! The cache key of a COPY has the content of its sources instead of their origin. For example, `COPY go.mod .` stays
//! cached after an edit of `main.go`, although the build context is then a different one.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use roster_agent_containers::linux::containers::kept::merged;
use roster_agent_image::{BuiltLayer, Digest};
use roster_dockerfile::{CopyStep, Ignore, Source};
use roster_util::task::{blocking, blocking_in_place};
use serde_json::{Value, json};

use super::{
    archive,
    chmod::Chmod,
    content,
    copy::{Copying, clamp_times},
    error::BuildError,
    fetch::{self, AddSource, Fetched, Repository},
    stages::Build,
    tree::{Owner, Tree},
};
use crate::tree::Files;

/// Mode of files created from heredocs.
const HEREDOC_MODE: u32 = 0o644;
/// Mode of downloaded files.
const FETCHED_MODE: u32 = 0o600;
/// Maximum number of files and directories that the sources of one step may match.
const MAX_SOURCES: usize = 1_000_000;

struct SourcesByKind {
    paths: Vec<String>,
    urls: Vec<String>,
    repositories: Vec<Repository>,
}

impl Build {
    pub(super) async fn files(&self, source: &Source) -> Result<Files, BuildError> {
        let stage = match source {
            Source::Context => return self.context("").await,
            Source::Named(name) => return self.context(name).await,
            Source::Stage(stage) => self.stage(*stage).await.map_err(|failure| failure.error)?,
            Source::Image(name) => self.image(name).await?,
        };
        let layers = stage.layers.iter().rev().map(|layer| self.building.path(layer)).collect();
        let digest = stage.layers.last().map_or_else(|| Digest::of(b""), |layer| layer.chain);
        Ok(Files { layers, digest, is_context: false })
    }

    pub(super) fn work_dir(&self) -> Result<PathBuf, BuildError> {
        let dir = self.building.dir().join(format!("{:016x}", rand::random::<u64>()));
        fs::create_dir(&dir).map_err(BuildError::file("create", dir.display()))?;
        Ok(dir)
    }

    pub(super) async fn copy(
        &self,
        step: &CopyStep,
        below: &[BuiltLayer],
        no_cache: bool,
    ) -> Result<(Option<BuiltLayer>, bool), BuildError> {
        let SourcesByKind { paths, urls, repositories } = self.classify_sources(step).await?;
        let work = self.work_dir()?;
        let fetched = fetch::all(&urls, step.checksum.as_deref(), &work).await?;
        let files = if paths.is_empty() { None } else { Some(self.files(&step.from).await?) };
        let exclude = Ignore::of(&step.exclude)?;
        let has_only_paths = paths.len() == step.sources.len();
        let mut step = CopyStep { sources: paths, ..step.clone() };
        // With `--link`, BuildKit creates the layer without seeing those below. If `/lib` is a symlink, a copy to
        // `/lib/x` therefore replaces it with a directory, instead of following it.
        let hidden_symlink = match step.link && step.chmod.is_none() {
            true => self.look_up(below, &step.target, &work, Tree::first_symlink)?,
            false => None,
        };
        // In `COPY a* b* /x`, the target has got a trailing slash because there are several sources. If they match only
        // one file, and `/x` is not a directory, that file is copied as `/x`.
        if step.target_may_be_file
            && has_only_paths
            && (hidden_symlink.is_some() || !self.has_directory(below, &step.target, &work)?)
            && matches_single_file(files.as_ref(), &step, &work)?
        {
            step.target.pop();
        }
        let content = self.content_digest(&step, files.as_ref(), &exclude, &work)?;
        let mut key = copy_key(&step, content, &fetched, &repositories);
        // Older agents ignored these options, so their layers must not be reused. Other steps keep their keys.
        let unpacks_downloads = step.unpack == Some(true) && !fetched.is_empty();
        if unpacks_downloads || (step.adds && step.chown.is_some() && matches_archive(files.as_ref(), &step, &work)?) {
            key = json!(["archive", key]);
        }
        // Older agents gave the directories of these steps other modes and owners.
        if step.chmod.is_some() || step.parents {
            key = json!(["directories", key]);
        }
        // Older agents followed the symlink.
        if hidden_symlink.is_some() {
            key = json!(["symlink", key]);
        }
        let key = self.key(key, below);
        if let Some(known) = self.known(key, no_cache) {
            return Ok((Some(known), true));
        }
        let mut trees = Vec::new();
        for (number, repository) in repositories.iter().enumerate() {
            trees.push(repository.fetch(work.join(format!("git-{number}")), &self.caller).await?);
        }
        let sources = Sources { files, fetched, trees };
        self.create_layer(key, below, work, move |to, mount_point| {
            if let Some(path) = hidden_symlink {
                to.remove_file(&path).map_err(BuildError::file("replace", path.display()))?;
            }
            copy(&step, &sources, &exclude, to, mount_point)
        })
        .await
    }

    async fn classify_sources(&self, step: &CopyStep) -> Result<SourcesByKind, BuildError> {
        let (mut urls, mut paths, mut repositories) = (Vec::new(), Vec::new(), Vec::new());
        let checksum = step.checksum.as_deref();
        for source in &step.sources {
            match if step.adds { AddSource::parse(source)? } else { AddSource::Path(source.clone()) } {
                AddSource::Path(path) => paths.push(path),
                AddSource::Web(url) => urls.push(url),
                AddSource::Git(git) => {
                    repositories.push(Repository::find(&git, checksum, step.keep_git_dir, &self.caller).await?);
                }
            }
        }
        Ok(SourcesByKind { paths, urls, repositories })
    }

    /// Returns the content digest of the sources. It is cached, so the same files are hashed only once.
    fn content_digest(
        &self,
        step: &CopyStep,
        files: Option<&Files>,
        exclude: &Ignore,
        work: &Path,
    ) -> Result<Option<Digest>, BuildError> {
        let Some(files) = files else { return Ok(None) };
        let key = json!([
            if step.parents { "sources and parents" } else { "sources" },
            files.digest.to_string(),
            step.sources,
            step.exclude,
            step.parents
        ]);
        let key = Digest::of(key.to_string().as_bytes());
        if let Some(known) = self.building.known_content(key) {
            return Ok(Some(known));
        }
        let found = blocking_in_place(|| {
            let tree = files.open(work).map_err(BuildError::io("open the sources"))?;
            let paths: Vec<PathBuf> = find_sources(&tree, step)?.into_iter().map(|(path, _)| path).collect();
            content::digest(files, &tree, &paths, exclude, step.parents).map_err(BuildError::io("read the sources"))
        })?;
        self.building.remember_content(key, found);
        Ok(Some(found))
    }

    fn has_directory(&self, below: &[BuiltLayer], path: &str, work: &Path) -> Result<bool, BuildError> {
        Ok(self.look_up(below, path, work, Tree::existing_directory)?.is_some())
    }

    /// Calls `find` with the files of the layers `below`.
    fn look_up<T>(
        &self,
        below: &[BuiltLayer],
        path: &str,
        work: &Path,
        find: impl FnOnce(&Tree, &Path) -> io::Result<T>,
    ) -> Result<T, BuildError> {
        let layers: Vec<PathBuf> = below.iter().rev().map(|layer| self.building.path(layer)).collect();
        blocking_in_place(|| find(&Tree::of(merged(&with_empty(&layers, work)?, None, work)?), Path::new(path)))
            .map_err(BuildError::file("look up", path))
    }

    pub(super) async fn make_directory(
        &self,
        path: &str,
        user: &str,
        below: &[BuiltLayer],
        no_cache: bool,
    ) -> Result<(Option<BuiltLayer>, bool), BuildError> {
        if path == "/" {
            return Ok((None, true));
        }
        let work = self.work_dir()?;
        if self.has_directory(below, path, &work)? {
            return Ok((None, true));
        }
        let (path, user) = (PathBuf::from(path), user.to_owned());
        let key = json!(["directory", path, user]);
        self.get_or_create_layer(key, below, no_cache, work, move |to, _| {
            let owner = if user.is_empty() { Owner { uid: 0, gid: 0 } } else { find_owner(to, &user)? };
            to.directory(&path, owner).map(drop).map_err(BuildError::file("create", path.display()))
        })
        .await
    }

    /// Returns the cached layer for `key`, or creates it by applying `change`.
    async fn get_or_create_layer(
        &self,
        key: Value,
        below: &[BuiltLayer],
        no_cache: bool,
        work: PathBuf,
        change: impl FnOnce(&Tree, &Path) -> Result<(), BuildError> + Send + 'static,
    ) -> Result<(Option<BuiltLayer>, bool), BuildError> {
        let key = self.key(key, below);
        match self.known(key, no_cache) {
            Some(known) => Ok((Some(known), true)),
            None => self.create_layer(key, below, work, change).await,
        }
    }

    /// Creates a layer from what `change` does to the files of `below`, and caches it under `key`.
    async fn create_layer(
        &self,
        key: Digest,
        below: &[BuiltLayer],
        work: PathBuf,
        change: impl FnOnce(&Tree, &Path) -> Result<(), BuildError> + Send + 'static,
    ) -> Result<(Option<BuiltLayer>, bool), BuildError> {
        let _permit = self.builder.turns.acquire().await.expect("the semaphore is never closed");
        let layers: Vec<PathBuf> = below.iter().rev().map(|layer| self.building.path(layer)).collect();
        let (upper, mount_point) = (work.join("upper"), work.join("place"));
        let changed = {
            let upper = upper.clone();
            blocking(move || {
                let to_error = BuildError::io("write a layer");
                for dir in [&upper, &work.join("work"), &mount_point] {
                    fs::create_dir(dir).map_err(to_error)?;
                }
                let lower = with_empty(&layers, &work).map_err(to_error)?;
                let root = merged(&lower, Some((&upper, &work.join("work"))), &mount_point).map_err(to_error)?;
                change(&Tree::of(root), &mount_point)
            })
        };
        changed.await?;
        self.adopt(key, below, upper).await.map(|layer| (Some(layer), false))
    }

    /// The cache key: a digest of everything that a step depends on.
    pub(super) fn key(&self, step: Value, below: &[BuiltLayer]) -> Digest {
        let below = below.last().map(|layer| layer.chain.to_string());
        Digest::of(json!([step, below, self.epoch]).to_string().as_bytes())
    }

    pub(super) fn known(&self, key: Digest, no_cache: bool) -> Option<BuiltLayer> {
        if no_cache { None } else { self.building.known_layer(key) }
    }

    /// Stores an overlay's upper directory as the next layer on `below`, and caches it under `key`.
    pub(super) async fn adopt(
        &self,
        key: Digest,
        below: &[BuiltLayer],
        upper: PathBuf,
    ) -> Result<BuiltLayer, BuildError> {
        let (building, below, epoch) = (self.building.clone(), below.to_vec(), self.epoch);
        blocking(move || {
            if let Some(epoch) = epoch {
                let clamped = File::open(&upper).and_then(|dir| clamp_times(dir, epoch));
                clamped.map_err(BuildError::io("set the files' times"))?;
            }
            let layer = building.adopt(&below, &upper)?;
            building.remember_layer(key, layer);
            Ok(layer)
        })
        .await
    }
}

/// The key has the options of the step, without those that only select the sources: `content` covers them.
fn copy_key(step: &CopyStep, content: Option<Digest>, fetched: &[Fetched], repositories: &[Repository]) -> Value {
    let options = CopyStep { from: Source::Context, sources: Vec::new(), exclude: Vec::new(), ..step.clone() };
    let downloads: Vec<_> = fetched.iter().map(|file| (&file.name, file.digest.to_string())).collect();
    let commits: Vec<_> = repositories.iter().map(|repository| json!([repository.key(), step.exclude])).collect();
    json!(["copy", options, content.map(|digest| digest.to_string()), downloads, commits])
}

fn find_owner(tree: &Tree, name: &str) -> Result<Owner, BuildError> {
    tree.owner(name).map_err(|error| BuildError::Owner(error.into()))
}

/// Appends empty directories, because overlayfs requires lower layers even if the image has none.
fn with_empty(layers: &[PathBuf], work: &Path) -> io::Result<Vec<PathBuf>> {
    let empty_dirs = [work.join("nothing"), work.join("nothing2")];
    empty_dirs.iter().try_for_each(fs::create_dir_all)?;
    Ok(layers.iter().cloned().chain(empty_dirs).collect())
}

/// Returns each matching path with the number of leading directories that `--parents` strips: those before `/./`. For
/// example, that is 1 for `src/./app/main.c`, which is copied to `app/main.c` below the target.
fn find_sources(tree: &Tree, step: &CopyStep) -> Result<Vec<(PathBuf, usize)>, BuildError> {
    let exclude = Ignore::of(&step.exclude)?;
    let mut matched = Vec::new();
    for source in &step.sources {
        let to_error = &BuildError::file("look up", source);
        let found = tree.matching(source, step.parents).map_err(to_error)?;
        let is_pattern = source.contains(['*', '?', '[']);
        // A wildcard pattern may match nothing.
        if found.is_empty() && !is_pattern {
            return Err(BuildError::MissingSource { path: source.clone(), from: step.from.clone() });
        }
        let stripped_prefix = source.split_once("/./").map_or("", |(before, _)| before);
        let stripped_count = stripped_prefix.split('/').filter(|name| !matches!(*name, "" | ".")).count();
        for path in found {
            // Exclude patterns match the path that the file will have below the target.
            let skipped = if step.parents { 1 + stripped_count } else { path.iter().count() - 1 };
            let copied: PathBuf = path.iter().skip(skipped).collect();
            let is_excluded = is_pattern
                && exclude.excludes_path(&copied.to_string_lossy())
                && (step.parents || tree.existing_directory(&path).map_err(to_error)?.is_none());
            if !is_excluded {
                matched.push((path, stripped_count));
            }
        }
        if matched.len() > MAX_SOURCES {
            return Err(BuildError::TooManySources { limit: MAX_SOURCES });
        }
    }
    Ok(matched)
}

/// Opens the source as an archive, if the step unpacks it.
fn archive_at(tree: &Tree, path: &Path, step: &CopyStep) -> Result<Option<File>, BuildError> {
    if !step.adds || step.unpack == Some(false) {
        return Ok(None);
    }
    archive::open(tree, path).map_err(BuildError::file("read", path.display()))
}

/// Whether the sources match exactly one path, which is neither a directory nor an archive that the step unpacks.
fn matches_single_file(files: Option<&Files>, step: &CopyStep, work: &Path) -> Result<bool, BuildError> {
    let is_file = |tree: &Tree, path: &Path| {
        let directory = tree.existing_directory(path).map_err(BuildError::io("read the sources"))?;
        Ok(directory.is_none() && archive_at(tree, path, step)?.is_none())
    };
    Ok(test_sources(files, step, work, is_file)? == [true])
}

fn matches_archive(files: Option<&Files>, step: &CopyStep, work: &Path) -> Result<bool, BuildError> {
    let is_archive = |tree: &Tree, path: &Path| Ok(archive_at(tree, path, step)?.is_some());
    Ok(test_sources(files, step, work, is_archive)?.contains(&true))
}

/// Returns the result of `test` for each matching source.
fn test_sources(
    files: Option<&Files>,
    step: &CopyStep,
    work: &Path,
    test: impl Fn(&Tree, &Path) -> Result<bool, BuildError>,
) -> Result<Vec<bool>, BuildError> {
    let Some(files) = files else { return Ok(Vec::new()) };
    blocking_in_place(|| {
        let tree = files.open(work).map_err(BuildError::io("open the sources"))?;
        find_sources(&tree, step)?.iter().map(|(path, _)| test(&tree, path)).collect()
    })
}

/// The sources of a copy, all available locally by now.
struct Sources {
    files: Option<Files>,
    fetched: Vec<Fetched>,
    /// Checkouts of git repositories.
    trees: Vec<Tree>,
}

fn copy(step: &CopyStep, from: &Sources, exclude: &Ignore, to: &Tree, mount_point: &Path) -> Result<(), BuildError> {
    let owner = step.chown.as_ref().map(|owner| find_owner(to, owner)).transpose()?;
    let mode = step.chmod.as_deref().map(Chmod::parse).transpose()?;
    let copying = Copying { to, owner, mode, exclude };
    if let Some(files) = &from.files {
        copy_paths(step, files, &copying, mount_point)?;
    }
    for (name, content) in &step.files {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let mode_and_mtime = (HEREDOC_MODE, i64::try_from(now.as_secs()).unwrap_or(0));
        copying.write(content.as_bytes(), name, &step.target, mode_and_mtime).map_err(copy_error(step, name))?;
    }
    for Fetched { name, path, modified, .. } in &from.fetched {
        if step.unpack == Some(true)
            && let Some(file) = File::open(path).and_then(archive::only_archive).map_err(copy_error(step, name))?
        {
            archive::unpack(&file, to, &step.target, owner).map_err(copy_error(step, name))?;
            continue;
        }
        let file = File::open(path).map_err(copy_error(step, name))?;
        copying.write(file, name, &step.target, (FETCHED_MODE, *modified)).map_err(copy_error(step, name))?;
    }
    for tree in &from.trees {
        copying.copy(tree, Path::new("/"), &step.target).map_err(copy_error(step, "the repository"))?;
    }
    Ok(())
}

/// Copies the sources that are paths in the build context, in a stage or in an image.
fn copy_paths(step: &CopyStep, files: &Files, copying: &Copying<'_>, mount_point: &Path) -> Result<(), BuildError> {
    let tree = files.open(mount_point).map_err(copy_error(step, "files"))?;
    let paths = find_sources(&tree, step)?;
    let mut target = step.target.clone();
    if paths.len() > 1 && !target.ends_with('/') {
        target.push('/');
    }
    for (path, stripped_count) in paths {
        let name = path.display().to_string();
        let target = match step.parents {
            true => create_parents(copying, &tree, &path, stripped_count, &target).map_err(copy_error(step, &name))?,
            false => target.clone(),
        };
        let copied = match archive_at(&tree, &path, step)? {
            Some(file) => archive::unpack(&file, copying.to, &target, copying.owner),
            None => copying.copy(&tree, &path, &target),
        };
        copied.map_err(copy_error(step, &name))?;
    }
    Ok(())
}

/// For `--parents`: creates the directories of `path` below `target`, and returns the one to copy `path` into.
fn create_parents(
    copying: &Copying<'_>,
    tree: &Tree,
    path: &Path,
    stripped_count: usize,
    target: &str,
) -> io::Result<String> {
    let kept: PathBuf = path.iter().skip(1 + stripped_count).collect();
    let found = tree.find(path, true)?;
    // For a directory, only its contents are copied.
    let is_directory = super::tree::is_dir(&found)?;
    let parents = if is_directory { kept.as_path() } else { kept.parent().unwrap_or(Path::new("")) };
    let base: PathBuf = path.iter().take(1 + stripped_count).collect();
    copying.create_parents(tree, &base, parents, Path::new(target))?;
    Ok(format!("{target}/{}/", parents.display()))
}

fn copy_error(step: &CopyStep, what: &str) -> impl FnOnce(io::Error) -> BuildError {
    move |source| BuildError::Copy { what: what.to_owned(), target: step.target.clone(), source }
}
