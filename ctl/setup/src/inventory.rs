//! How this machine reaches a cluster's hosts over SSH: a file beside the context's credentials.

use std::{collections::BTreeMap, fs, io, path::PathBuf};

use roster_client::context::{self, Config};
use roster_ctl_common::error::Error;
use serde::{Deserialize, Serialize};

use crate::survey::Survey;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Inventory {
    /// `None`: the cluster was not selected by a context, so nothing is remembered.
    #[serde(skip)]
    path: Option<PathBuf>,
    pub ssh_config: Option<PathBuf>,
    pub hosts: Vec<KnownHost>,
    /// The settings of `cluster up --set`, which later hosts get too.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// The host whose upgrade has begun and not succeeded.
    pub upgrading: Option<String>,
    /// The upgrade has put that host under maintenance, and must end it.
    pub ends_maintenance: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct KnownHost {
    pub name: String,
    pub destination: String,
    pub machine_id: String,
    /// `None`: it has no controller.
    pub controller_port: Option<u16>,
}

impl Inventory {
    pub fn load(context: Option<&str>) -> Result<Self, Error> {
        let Some(path) = context.map(Config::hosts_file).transpose()? else { return Ok(Self::default()) };
        let stored = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::default(),
            Err(error) => return Err(Error::io(format!("cannot read {}", path.display()), error)),
            Ok(data) => serde_json::from_slice(&data).map_err(|error| {
                Error::Usage(format!("{} is damaged ({error}): delete it, and name the hosts again", path.display()))
            })?,
        };
        Ok(Self { path: Some(path), ..stored })
    }

    pub fn store(&self) -> Result<(), Error> {
        let Some(path) = &self.path else { return Ok(()) };
        let data = serde_json::to_vec_pretty(self).map_err(io::Error::other);
        let written = data.and_then(|data| context::write_private(path, &data));
        written.map_err(|error| Error::io(format!("cannot write {}", path.display()), error))
    }

    /// Replaces the remembered file of `--ssh-config`, if one is given.
    pub fn use_ssh_config(&mut self, given: Option<&PathBuf>) -> Result<(), Error> {
        if let Some(given) = given {
            let path = given.canonicalize();
            self.ssh_config = Some(path.map_err(|error| Error::io(format!("cannot find {}", given.display()), error))?);
        }
        Ok(())
    }

    /// Adds a worker that could not be surveyed, so that a later command without hosts reaches it.
    pub fn remember_unreachable(&mut self, name: &str, destination: &str) {
        if self.hosts.iter().all(|host| host.name != name) {
            let (name, destination) = (name.to_owned(), destination.to_owned());
            self.hosts.push(KnownHost { name, destination, ..Default::default() });
        }
    }

    pub fn remember(&mut self, host: &Survey, gets_controller: bool) {
        let known = KnownHost {
            name: host.name.clone(),
            destination: host.destination.clone(),
            machine_id: host.machine_id.clone(),
            controller_port: (gets_controller || host.controller.is_some()).then_some(host.controller_port),
        };
        match self.hosts.iter_mut().find(|it| it.name == known.name) {
            Some(earlier) => *earlier = known,
            None => self.hosts.push(known),
        }
    }
}
