//! The files through which the agent configures the DNS server. Each is replaced atomically.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs, io,
    net::Ipv4Addr,
    os::unix::fs::{MetadataExt, symlink},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use roster_model::id::{NetworkName, TaskId};
use roster_util::atomic::{self, Durability};
use serde::{Serialize, de::DeserializeOwned};

use super::{DnsClient, Zone, lookup::View};
use crate::subnet::Subnet;

const NETWORKS: &str = "networks";
const CONTAINERS: &str = "containers";
const ADDRESSES: &str = "addresses";

/// Held while the links in `ADDRESSES` change, because a task can start while the last user of its address is removed.
static LINKS: Mutex<()> = Mutex::new(());

/// The agent's side.
#[derive(Clone, Debug)]
pub(crate) struct Files(PathBuf);

impl Files {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self(directory)
    }

    pub(crate) fn make(&self) -> io::Result<()> {
        [NETWORKS, CONTAINERS, ADDRESSES].iter().try_for_each(|name| fs::create_dir_all(self.0.join(name)))
    }

    pub(crate) fn write_zone(&self, network: &NetworkName, zone: &Zone) -> io::Result<()> {
        replace(&self.0.join(NETWORKS), network.as_str(), zone)
    }

    /// Deletes the zones of all other networks.
    pub(crate) fn keep_zones(&self, networks: &BTreeSet<&NetworkName>) -> io::Result<()> {
        for name in names(&self.0.join(NETWORKS))? {
            if !networks.iter().any(|network| network.as_str() == name) {
                remove(&self.0.join(NETWORKS).join(name))?;
            }
        }
        Ok(())
    }

    /// The DNS settings of every container that is attached to networks.
    pub(crate) fn clients(&self) -> io::Result<BTreeMap<TaskId, DnsClient>> {
        let directory = self.0.join(CONTAINERS);
        let names = match names(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        let mut clients = BTreeMap::new();
        for task in names.into_iter().filter_map(|name| TaskId::new(name).ok()) {
            let client = read(&directory.join(task.as_str()))?;
            clients.extend(client.map(|client| (task, client)));
        }
        Ok(clients)
    }

    pub(crate) fn write_client(&self, task: &TaskId, client: &DnsClient) -> io::Result<()> {
        replace(&self.0.join(CONTAINERS), task.as_str(), client)?;
        let _links = LINKS.lock();
        for address in &client.addresses {
            let link = self.0.join(ADDRESSES).join(address.to_string());
            // The container that had the address before has exited.
            remove(&link)?;
            symlink(Path::new("..").join(CONTAINERS).join(task.as_str()), link)?;
        }
        Ok(())
    }

    pub(crate) fn write_host_network_client(&self, gateway: Ipv4Addr, client: &DnsClient) -> io::Result<()> {
        replace(&self.0.join(ADDRESSES), &gateway.to_string(), client)
    }

    /// Removes the DNS settings for the gateway in a subnet that no container uses any more.
    pub(crate) fn remove_host_network_client(&self, subnet: Subnet) -> io::Result<()> {
        let directory = self.0.join(ADDRESSES);
        let is_inside = |name: &&String| name.parse().is_ok_and(|address| subnet.contains(address));
        names(&directory)?.iter().filter(is_inside).try_for_each(|name| remove(&directory.join(name)))
    }

    /// Removes a container's DNS settings and returns them; `None` if it had none.
    pub(crate) fn remove_client(&self, task: &TaskId) -> io::Result<Option<DnsClient>> {
        let path = self.0.join(CONTAINERS).join(task.as_str());
        let Some(client) = read::<DnsClient>(&path)? else { return Ok(None) };
        let _links = LINKS.lock();
        for address in &client.addresses {
            let link = self.0.join(ADDRESSES).join(address.to_string());
            // The address may belong to another container by now.
            if fs::read_link(&link).is_ok_and(|target| target.file_name() == path.file_name()) {
                remove(&link)?;
            }
        }
        remove(&path)?;
        Ok(Some(client))
    }
}

/// The server's side. Caches each zone until its file is replaced.
#[derive(Debug)]
pub(super) struct Reader {
    directory: PathBuf,
    zones: HashMap<String, (Stamp, Arc<Zone>)>,
}

/// Identifies a version of a file that is only ever replaced: its inode and, because inodes are reused, its mtime.
type Stamp = (u64, i64, i64);

impl Reader {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, zones: HashMap::new() }
    }

    pub(super) fn knows(&self, client: Ipv4Addr) -> bool {
        self.directory.join(ADDRESSES).join(client.to_string()).exists()
    }

    /// Calls `use_it` with the DNS view of the container at this address, or with `None` if there is no such container.
    pub(super) fn with_view<T>(
        &mut self,
        client: Ipv4Addr,
        use_it: impl FnOnce(Option<&View<'_>>) -> T,
    ) -> io::Result<T> {
        let Some(client) = read::<DnsClient>(&self.directory.join(ADDRESSES).join(client.to_string()))? else {
            return Ok(use_it(None));
        };
        let mut zones = Vec::new();
        for (network, _) in &client.networks {
            zones.extend(self.zone(network.as_str())?.map(|zone| (network.as_str(), zone)));
        }
        let networks = zones.iter().map(|(network, zone)| (*network, &**zone)).collect();
        Ok(use_it(Some(&View { client: &client, networks })))
    }

    fn zone(&mut self, network: &str) -> io::Result<Option<Arc<Zone>>> {
        let path = self.directory.join(NETWORKS).join(network);
        let stamp = match fs::metadata(&path) {
            Ok(metadata) => (metadata.ino(), metadata.mtime(), metadata.mtime_nsec()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.zones.remove(network);
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        if let Some((known, zone)) = self.zones.get(network)
            && *known == stamp
        {
            return Ok(Some(zone.clone()));
        }
        let Some(zone) = read::<Zone>(&path)?.map(Arc::new) else { return Ok(None) };
        // Nothing asks for the zone of a removed network again, so it is dropped here.
        self.zones.retain(|name, _| self.directory.join(NETWORKS).join(name).exists());
        self.zones.insert(network.to_owned(), (stamp, zone.clone()));
        Ok(Some(zone))
    }
}

fn replace(directory: &Path, name: &str, content: &impl Serialize) -> io::Result<()> {
    atomic::write(&directory.join(name), &serde_json::to_vec(content)?, 0o666, Durability::ProcessCrash)
}

fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn names(directory: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}
