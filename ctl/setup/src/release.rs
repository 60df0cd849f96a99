//! Where the packages come from: one file, or a release in a directory or at a URL. Each host gets the artifact for
//! its architecture, which this machine fetches and verifies, so that hosts need no internet access.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use roster_ctl_common::error::Error;
use tokio::{io::AsyncReadExt, process::Command};

use crate::{
    artifact::{self, Artifact, Format},
    package::{self, Package},
    ssh::{Ssh, SshError, parallel},
    survey::{Survey, UNCHANGED, all_or_errors, refusal},
};

/// The release workflow sets it.
const OWN_RELEASE: Option<&str> = option_env!("ROSTER_RELEASE_URL");
const CHECKSUMS: &str = "SHA256SUMS";
const MAX_CHECKSUMS_BYTES: u64 = 1 << 20;
const DOWNLOAD_RETRIES: usize = 2;
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Packages {
    /// `None`: there is only the one loaded file, or none.
    release: Option<Release>,
    loaded: Vec<Package>,
}

#[derive(Debug)]
enum Release {
    Directory(PathBuf),
    Url(String),
}

impl Packages {
    /// `given` is a file, a directory or a URL. The default is rctl's own release, or else the newest build.
    pub fn find(given: Option<PathBuf>) -> Result<Self, Error> {
        let own = || OWN_RELEASE.filter(|url| !url.is_empty()).map(PathBuf::from);
        let Some(path) = given.or_else(own).or_else(built) else {
            return Ok(Self { release: None, loaded: Vec::new() });
        };
        let release = match path.to_str().filter(|text| text.starts_with("https://") || text.starts_with("http://")) {
            Some(url) => Release::Url(url.trim_end_matches(CHECKSUMS).trim_end_matches('/').to_owned()),
            None if path.is_dir() => Release::Directory(path),
            None => return Ok(Self { release: None, loaded: vec![single_file(&path)?] }),
        };
        Ok(Self { release: Some(release), loaded: Vec::new() })
    }

    pub fn is_empty(&self) -> bool {
        self.release.is_none() && self.loaded.is_empty()
    }

    /// Notes in each survey the host's package, or why it has none. Unless `upgrades`, nothing is downloaded for hosts
    /// that are set up, so that a cluster can be repaired offline.
    pub async fn offer(&mut self, connections: &[Ssh], hosts: &mut [Survey], upgrades: bool) -> Result<(), Error> {
        let skips_members = !upgrades && matches!(self.release, Some(Release::Url(_)));
        let is_member = |host: &Survey| host.installed.is_some() && host.clusters().next().is_some();
        let mut wanting: Vec<(&Ssh, &mut Survey)> = connections.iter().zip(hosts).collect();
        wanting.retain(|(_, host)| host.is_supported && !(skips_members && is_member(host)));
        if wanting.is_empty() || self.is_empty() {
            return Ok(());
        }
        let chosen = self.choose(wanting.iter_mut().map(|(_, host)| &mut **host)).await;
        let chosen = chosen.map_err(|error| refusal(&[error.to_string()], UNCHANGED))?;
        let offer = async |((ssh, host), index): (&(&Ssh, &mut Survey), Option<usize>)| match index {
            Some(index) => self.loaded[index].offer(ssh, host).await.map(Some),
            None => Ok(None),
        };
        let offers = parallel(wanting.iter().zip(chosen).map(offer)).await;
        let offers = all_or_errors(wanting.iter().map(|(ssh, _)| &ssh.destination).zip(offers), UNCHANGED)?;
        wanting.into_iter().zip(offers).for_each(|((_, host), offer)| host.package = offer);
        Ok(())
    }

    /// Returns each host's index in `loaded`.
    async fn choose(&mut self, hosts: impl Iterator<Item = &mut Survey>) -> Result<Vec<Option<usize>>, Error> {
        let Some(release) = &self.release else {
            let package = &self.loaded[0];
            let check = |host: &mut Survey| {
                let fits = host.formats().contains(&package.format());
                host.missing_package = (!fits).then(|| format!("it needs {}, not {}", needed(host), package.location));
                fits.then_some(0)
            };
            return Ok(hosts.map(check).collect());
        };
        let (listed, mut chosen) = (release.list().await?, Vec::new());
        for host in hosts {
            let Some((artifact, checksum)) = artifact::choose(&listed, &host.architecture, host.formats()) else {
                let names: Vec<String> = listed.iter().map(|(it, _)| it.file_name()).collect();
                host.missing_package =
                    Some(format!("it needs {}, but the release has only {}", needed(host), names.join(", ")));
                chosen.push(None);
                continue;
            };
            let name = artifact.file_name();
            let location = release.location(&name);
            let index = self.loaded.iter().position(|it| it.location == location).unwrap_or(self.loaded.len());
            if index == self.loaded.len() {
                let needed_by = |error| Error::Refused(format!("{} needs {name}: {error}", host.destination));
                let data = release.read(&name, package::MAX_BYTES).await.map_err(needed_by)?;
                self.loaded.push(Package::new(location, data, Some(checksum))?);
            }
            chosen.push(Some(index));
        }
        Ok(chosen)
    }

    pub async fn install(&self, ssh: &Ssh, host: &Survey) -> Result<(), SshError> {
        let location = host.package.as_ref().map(|offered| &offered.location);
        let package = self.loaded.iter().find(|it| Some(&it.location) == location);
        package.expect("the plan refuses a host without a package").install(ssh).await
    }
}

/// A sentence that names the hosts' packages, or nothing.
pub fn describe<'a>(hosts: impl Iterator<Item = &'a Survey>) -> String {
    let mut locations: Vec<&str> = hosts.filter_map(|host| Some(&*host.package.as_ref()?.location)).collect();
    locations.sort_unstable();
    locations.dedup();
    match &locations[..] {
        [] => String::new(),
        [one] => format!("The package is {one}.\n"),
        many => format!("The packages are {}.\n", many.join(", ")),
    }
}

fn needed(host: &Survey) -> String {
    let (extension, architecture) = (host.formats()[0].extension(), &host.architecture);
    let why = match (host.format, host.has_apt) {
        (Some(Format::Tarball), _) => " (it was installed from a tarball)",
        (None, false) => " (it has no apt)",
        _ => "",
    };
    format!("roster_VERSION_{architecture}{extension}{why}")
}

/// It is verified if it is in a release's directory.
fn single_file(path: &Path) -> Result<Package, Error> {
    let (data, checksums) = (package::read(path, package::MAX_BYTES)?, path.with_file_name(CHECKSUMS));
    let listed = if checksums.exists() {
        artifact::listed(&package::read(&checksums, MAX_CHECKSUMS_BYTES)?)
    } else {
        Vec::new()
    };
    let expected = listed.iter().find(|(it, _)| path.ends_with(it.file_name())).map(|(_, checksum)| checksum.as_str());
    Package::new(path.display().to_string(), data, expected)
}

impl Release {
    fn location(&self, name: &str) -> String {
        match self {
            Self::Directory(directory) => directory.join(name).display().to_string(),
            Self::Url(url) => format!("{url}/{name}"),
        }
    }

    async fn list(&self) -> Result<Vec<(Artifact, String)>, Error> {
        let hint = "--package takes the directory or URL that has a release's files and their SHA256SUMS";
        let data = self.read(CHECKSUMS, MAX_CHECKSUMS_BYTES).await;
        let listed = artifact::listed(&data.map_err(|error| Error::Usage(format!("{error}\n{hint}")))?);
        if listed.is_empty() {
            let location = self.location(CHECKSUMS);
            return Err(Error::Usage(format!("{location} lists no package of Roster\n{hint}")));
        }
        Ok(listed)
    }

    async fn read(&self, name: &str, max_bytes: u64) -> Result<Vec<u8>, Error> {
        match self {
            Self::Directory(directory) => package::read(&directory.join(name), max_bytes),
            Self::Url(_) => download(&self.location(name), max_bytes).await,
        }
    }
}

/// curl's own `--retry` would append the next attempt to the partial output.
async fn download(url: &str, max_bytes: u64) -> Result<Vec<u8>, Error> {
    anstream::eprintln!("Downloading {url}");
    for _ in 0..DOWNLOAD_RETRIES {
        match run_curl(url, max_bytes).await {
            Err(Error::Refused(_)) => tokio::time::sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
    run_curl(url, max_bytes).await
}

/// The system's curl has the user's proxies and CA certificates. It writes to a pipe, because a snap has its own `/tmp`.
async fn run_curl(url: &str, max_bytes: u64) -> Result<Vec<u8>, Error> {
    let redirects = if url.starts_with("https:") { "=https" } else { "=http,https" };
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--silent", "--show-error", "--globoff", "--location", "--proto-redir", redirects]);
    curl.args(["--connect-timeout", "20", "--speed-limit", "1", "--speed-time", "60"]);
    curl.args(["--url", url]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let failed = |error: std::io::Error| Error::io(format!("cannot run curl to download {url}"), error);
    let mut child = curl.kill_on_drop(true).spawn().map_err(failed)?;
    let (stdout, mut data) = (child.stdout.take().expect("the output is piped"), Vec::new());
    if stdout.take(max_bytes + 1).read_to_end(&mut data).await.map_err(failed)? as u64 > max_bytes {
        return Err(Error::Usage(format!("{url} is larger than {} MiB", max_bytes >> 20)));
    }
    let output = child.wait_with_output().await.map_err(failed)?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(Error::Refused(format!("cannot download {url}: {}", said.lines().last().unwrap_or_default())));
    }
    Ok(data)
}

/// What `deploy/deb` or `deploy/release` has built last, below the working directory or in rctl's own checkout.
fn built() -> Option<PathBuf> {
    let own = env::current_exe().ok().and_then(|own| own.ancestors().nth(2).map(Path::to_owned));
    // Elsewhere, as in /tmp, other users could have put files.
    let targets = [PathBuf::from("target")].into_iter().chain(own.filter(|directory| directory.ends_with("target")));
    let directories = targets.flat_map(|target| [target.join("debian"), target.join("dist")]);
    let build = |file: fs::DirEntry| {
        let (path, modified) = (file.path(), file.metadata().and_then(|it| it.modified()).ok()?);
        let directory = path.parent()?;
        Artifact::parse(file.file_name().to_str()?)?;
        Some((modified, if directory.join(CHECKSUMS).exists() { directory.to_owned() } else { path }))
    };
    directories.flat_map(fs::read_dir).flatten().flatten().filter_map(build).max().map(|(_, path)| path)
}
