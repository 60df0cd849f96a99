//! Checkouts and a stored directory in temporary directories, connected as rctl and an agent are.

mod additions;
mod examples;
mod fetches;
mod replaced;
mod sequences;

use std::{
    collections::BTreeSet,
    fs,
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
    time::Instant,
};

use futures::{FutureExt, StreamExt, stream};
use roster_model::spec::sent_files::{ENTRY, VolumeFiles};
use roster_proto::wire::ProjectFilesRequest;
use tempfile::TempDir;

use crate::{
    Error,
    fetch::{Fetch, OnConflict, REPLACED_DIRECTORY, save_replaced, written_files},
    history::{Fetched, Repository},
    layer::{Files, Layer},
    listing::{Entry, Listing, join, split_time},
    preview::{Checkout, Preview},
    remote::{Channel, Remote, Responses},
    serve,
    stored::StoredDirectory,
    tree::Tree,
};

/// Every merge flushes its whole file system, which takes long on a disk that other tests write to.
fn directory() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

fn complete<T>(future: impl Future<Output = Result<T, Error>>) -> T {
    future.now_or_never().expect("the node responds at once").unwrap()
}

/// Creates the files in `text`, which has words such as `dir/name=content`.
fn create(directory: &Path, text: &str) {
    fs::create_dir_all(directory).unwrap();
    for (name, content) in text.split_whitespace().map(|word| word.split_once('=').unwrap()) {
        fs::create_dir_all(directory.join(name).parent().unwrap()).unwrap();
        fs::write(directory.join(name), content).unwrap();
    }
}

/// The regular files, in the form that [`create`] takes.
fn content(directory: &Path) -> String {
    let listing = Tree::at(directory).unwrap().list().unwrap();
    let files = listing.iter().filter(|(_, entry)| !entry.is_directory() && !entry.is_symlink());
    let word = |name: &Path| format!("{}={}", name.display(), fs::read_to_string(directory.join(name)).unwrap());
    Vec::from_iter(files.map(|(name, _)| word(name))).join(" ")
}

fn words<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> String {
    Vec::from_iter(paths.into_iter().map(|path| path.to_str().unwrap())).join(" ")
}

#[derive(Debug)]
struct Volume(TempDir);

impl Channel for Volume {
    fn call(&self, request: ProjectFilesRequest) -> Responses {
        self.respond(request, || {})
    }
}

impl Volume {
    /// Calls `after_response` between the node's responses.
    fn respond(&self, request: ProjectFilesRequest, mut after_response: impl FnMut()) -> Responses {
        let mut responses = Vec::new();
        let mut send = |response| {
            responses.push(Ok(response));
            after_response();
            Ok(())
        };
        serve::stored_directory(self.0.path(), request, &mut send).unwrap();
        stream::iter(responses).boxed_local()
    }

    fn files(&self) -> PathBuf {
        self.0.path().join("files")
    }

    fn content(&self) -> String {
        content(&self.files())
    }

    fn remote(&self, mount: &str) -> Remote<'_> {
        let subpath = join("files".as_ref(), mount.as_ref()).into_os_string().into_vec().into();
        Remote { channel: self, location: ProjectFilesRequest { subpath, ..Default::default() } }
    }

    /// The replaced versions as `fetch --replaced` delivers them, oldest first, in the form that [`create`] takes.
    fn replaced(&self) -> String {
        let (remote, target) = (self.remote(""), directory());
        let mut words = Vec::new();
        for version in complete(remote.replaced()).keys() {
            let (time, path) = split_time(version);
            complete(save_replaced(&remote.replaced_at(time).unwrap(), path, target.path(), version));
            let text = fs::read_to_string(target.path().join(REPLACED_DIRECTORY).join(version)).unwrap();
            words.push(format!("{}={text}", path.display()));
        }
        words.join(" ")
    }

    /// Merges the files without a checkout's preparation. Returns the conflicts.
    fn roll_back(&self, files: &str) -> String {
        let (layer, _) = Laptop::with(files).plan(self, "");
        words(&self.start("web", "", files, &layer))
    }

    /// What an agent does before it starts a container. Returns the conflicts.
    fn start(&self, service: &str, mount: &str, image: &str, layer: &Layer) -> Vec<PathBuf> {
        let unpacked = directory();
        tar::Archive::new(layer.tar.as_slice()).unpack(unpacked.path()).unwrap();
        let files = VolumeFiles { image: image.to_owned(), service: service.parse().unwrap() };
        let stored = StoredDirectory::open(self.0.path(), &join("files".as_ref(), mount.as_ref())).unwrap();
        stored.merge(&files, &unpacked.path().join(ENTRY)).unwrap()
    }
}

/// The committed contents, for any path.
#[derive(Debug, Default)]
struct Commits(Vec<String>);

impl Repository for Commits {
    fn committed_versions(&self, _: &Path) -> std::io::Result<BTreeSet<String>> {
        Ok(self.0.iter().map(|text| Entry::file(text.as_bytes(), 0).unwrap().fingerprint).collect())
    }
}

struct Laptop {
    directory: TempDir,
    ignored: BTreeSet<PathBuf>,
    untracked: Option<BTreeSet<PathBuf>>,
    is_emptied: bool,
    commits: Commits,
    fetched: Fetched,
}

impl Laptop {
    fn with(files: &str) -> Self {
        let (directory, (ignored, untracked, fetched)) = (directory(), Default::default());
        create(directory.path(), files);
        Self { directory, ignored, untracked, fetched, is_emptied: false, commits: Commits::default() }
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn plan(&self, volume: &Volume, mount: &str) -> (Layer, Preview) {
        let ignored = self.ignored.iter().filter_map(|path| Some(path.strip_prefix(mount).ok()?.to_owned())).collect();
        let layer =
            Files::find(&join(self.path(), mount.as_ref()), &ignored).unwrap().pack(None, &BTreeSet::new()).unwrap();
        let (untracked, fetched) = (self.untracked.as_ref(), &self.fetched.inside(mount.as_ref()));
        let (is_emptied, repository) = (self.is_emptied, &self.commits);
        let checkout =
            Checkout { listing: &layer.listing, ignored: &ignored, untracked, is_emptied, fetched, repository };
        let preview = complete(Preview::new(&checkout, &volume.remote(mount)));
        (layer, preview)
    }

    fn prepare(&mut self, volume: &Volume, mount: &str, preview: &Preview) {
        complete(preview.prepare(&volume.remote(mount)));
        self.fetched.mark_applied(mount.as_ref(), &preview.applied);
    }

    /// Returns the conflicts. With any, nothing is applied.
    fn apply(&mut self, volume: &Volume) -> String {
        let (layer, preview) = self.plan(volume, "");
        if preview.conflicts().next().is_none() {
            self.prepare(volume, "", &preview);
            assert_eq!(words(&volume.start("web", "", &format!("{:?}", (&layer.listing, Instant::now())), &layer)), "");
        }
        words(preview.conflicts())
    }

    /// Returns the conflicts. With any, nothing is fetched.
    fn fetch(&mut self, volume: &Volume, on_conflict: OnConflict) -> String {
        let (remote, checkout) = (volume.remote(""), Tree::at(self.path()).unwrap());
        let mut plan = self.plan_fetch(&remote, "", on_conflict);
        if plan.conflicts().next().is_none() {
            assert_eq!(words(&complete(plan.carry_out(&checkout, &remote, &mut self.fetched))), "");
        }
        words(plan.conflicts())
    }

    fn plan_fetch(&self, remote: &Remote<'_>, path: &str, on_conflict: OnConflict) -> Fetch {
        let written = complete(written_files(remote, [path.into()].into(), |_: &Listing| Ok(self.ignored.clone())));
        let checkout = Tree::at(self.path()).unwrap();
        complete(Fetch::plan(written, &checkout, remote, &self.fetched, &self.commits, on_conflict))
    }

    /// `fetch --keep-local PATH`
    fn keep_local(&mut self, volume: &Volume, path: &str) {
        let (remote, checkout) = (volume.remote(""), Tree::at(self.path()).unwrap());
        let mut plan = self.plan_fetch(&remote, path, OnConflict::KeepLocal);
        complete(plan.keep_local(&[path.into()].into(), &checkout, &remote));
        complete(plan.carry_out(&checkout, &remote, &mut self.fetched));
    }
}

fn deployed(files: &str) -> (Laptop, Volume) {
    let (mut laptop, volume) = (Laptop::with(files), Volume(directory()));
    assert_eq!(laptop.apply(&volume), "");
    (laptop, volume)
}
