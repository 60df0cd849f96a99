//! Handles the faults that users inject on this node. The kernel and the shims apply them and make them expire; this
//! module only requests that.

use std::{collections::BTreeMap, fs, io, sync::Arc, time::Duration};

use nix::{libc, unistd::getpid};
use parking_lot::Mutex;
use roster_agent_containers::linux::{LinuxRuntime, OrderError};
use roster_agent_network::{DelayError, Network, NetworkError, NetworkFault};
use roster_model::{
    fault::Daemon,
    id::{FaultId, TaskId},
};
use roster_proto::{
    convert::fault::squeeze,
    wire::{self, fault_order::Order, fault_to_begin::What, kill_fault},
};
use roster_runtime::{identity::Identity, sys};
use roster_util::task::blocking;
use tokio::task::AbortHandle;
use tracing::{info, warn};

use crate::session::Failure;

/// The process name of roster-controller, as the kernel truncates it.
const CONTROLLER: &str = "roster-controll";

#[derive(Debug)]
pub struct Faults {
    network: Arc<Network>,
    runtime: Arc<LinuxRuntime>,
    /// Faults that will start once their response has been sent.
    coming: Arc<Mutex<BTreeMap<FaultId, AbortHandle>>>,
}

/// The action to take after the response has been sent.
enum Later {
    Disturb(NetworkFault),
    Kill(Identity),
}

impl Faults {
    pub fn new(network: Arc<Network>, runtime: Arc<LinuxRuntime>) -> Self {
        Self { network, runtime, coming: Arc::default() }
    }

    pub(super) async fn carry_out(&self, order: Order) -> Result<wire::FaultAnswer, Failure> {
        match order {
            Order::Begin(fault) => self.begin(fault).await?,
            Order::End(id) => self.end(&known(&id)?).await?,
            Order::Renew(wire::RenewFaultRequest { id, lasts }) => {
                self.network.faults().renew(&known(&id)?, Duration::from_micros(lasts)).await?;
            }
            Order::List(_) => {}
        }
        let mut ids: Vec<String> = self.network.faults().list().await?.into_iter().map(Into::into).collect();
        ids.extend(self.coming.lock().keys().map(ToString::to_string));
        ids.extend(self.runtime.squeezed().await?);
        Ok(wire::FaultAnswer { ids })
    }

    async fn begin(&self, fault: wire::FaultToBegin) -> Result<(), Failure> {
        let wire::FaultToBegin { id, after, lasts, what } = fault;
        let (id, after, lasts) = (known(&id)?, Duration::from_micros(after), Duration::from_micros(lasts));
        let later = match what.ok_or_else(unknown)? {
            What::Cut(wire::CutOrder { from }) => {
                let address = |text: &String| {
                    text.parse().map_err(|_| Failure::Invalid(format!("{text:?} is not an IP address")))
                };
                Later::Disturb(NetworkFault::Cut(from.iter().map(address).collect::<Result<_, _>>()?))
            }
            What::Slow(slow) => Later::Disturb(NetworkFault::Slow(slow.try_into().map_err(|error| invalid(&error))?)),
            // A link cannot block the response, so it is in effect by then.
            What::Link(wire::LinkOrder { peers, port, slow }) => {
                let link = NetworkFault::Link {
                    peers: peers.into_iter().map(Into::into).collect(),
                    port: u16::try_from(port).map_err(|error| invalid(&error))?,
                    slowness: slow.unwrap_or_default().try_into().map_err(|error| invalid(&error))?,
                };
                return Ok(self.network.faults().begin(&id, &link, lasts).await?);
            }
            What::Kill(daemon) => {
                let daemon = kill_fault::Daemon::try_from(daemon).map_err(|_| unknown())?;
                let daemon = daemon.try_into().map_err(|error| invalid(&error))?;
                Later::Kill(blocking(move || find(daemon)).await?)
            }
            What::Squeeze(wire::SqueezedTask { task, nano_cpus, freeze, .. }) => {
                let task = TaskId::new(task).map_err(|error| invalid(&error))?;
                let how = squeeze(nano_cpus, freeze).map_err(|error| invalid(&error))?;
                return Ok(self.runtime.squeeze(&task, id.as_str(), how, lasts).await?);
            }
        };
        if let Later::Disturb(what) = &later {
            self.network.faults().check(&id, what, lasts).await?;
        }
        let (network, coming, key) = (self.network.clone(), self.coming.clone(), id.clone());
        // Hold the lock while spawning, so that the task cannot remove its entry before it is inserted.
        let mut all = self.coming.lock();
        let task = tokio::spawn(async move {
            tokio::time::sleep(after).await;
            let begun = match later {
                Later::Disturb(what) => {
                    network.faults().begin(&id, &what, lasts).await.map_err(|error| error.to_string())
                }
                Later::Kill(process) => kill(process).map_err(|error| error.to_string()),
            };
            match begun {
                Ok(()) => info!(fault = %id, ?lasts, "started the fault"),
                Err(error) => warn!(fault = %id, "cannot start the fault: {error}"),
            }
            coming.lock().remove(&id);
        });
        all.insert(key, task.abort_handle());
        Ok(())
    }

    async fn end(&self, id: &FaultId) -> Result<(), Failure> {
        let coming = self.coming.lock().remove(id);
        coming.inspect(AbortHandle::abort);
        self.network.faults().end(id).await?;
        Ok(self.runtime.end_squeeze(id.as_str()).await?)
    }
}

fn known(id: &str) -> Result<FaultId, Failure> {
    id.parse().map_err(|error| invalid(&error))
}

fn invalid(error: &dyn std::error::Error) -> Failure {
    Failure::Invalid(error.to_string())
}

fn unknown() -> Failure {
    Failure::Invalid("this agent does not support this kind of fault: update it".to_owned())
}

/// Finds the daemon's single process on this host.
fn find(daemon: Daemon) -> Result<Identity, Failure> {
    let unreadable = |error: io::Error| Failure::Unavailable(format!("cannot look for the {daemon}: {error}"));
    if daemon == Daemon::Agent {
        return Identity::of(getpid().as_raw().unsigned_abs()).map_err(unreadable);
    }
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").map_err(unreadable)?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        let name = fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
        // A controller in a container belongs to another cluster.
        let is_here = |kind: &str| {
            let of = |process: &str| fs::read_link(format!("/proc/{process}/ns/{kind}")).ok();
            of(&pid.to_string()).is_some_and(|its| Some(its) == of("self"))
        };
        if name.trim_end() == CONTROLLER && is_here("net") && is_here("pid") {
            found.push(pid);
        }
    }
    match found[..] {
        [pid] => Identity::of(pid).map_err(unreadable),
        [] => Err(Failure::NotFound("no controller runs on this node".to_owned())),
        _ => Err(Failure::Precondition(format!("several controllers run on this node: processes {found:?}"))),
    }
}

/// Kills the process. Succeeds if it has already exited.
fn kill(process: Identity) -> io::Result<()> {
    process.pidfd()?.map_or(Ok(()), |process| sys::pidfd_send_signal(process, libc::SIGKILL))
}

impl From<NetworkError> for Failure {
    fn from(error: NetworkError) -> Self {
        match error {
            NetworkError::Delay(DelayError::NoNetem | DelayError::TooMany) => Failure::Precondition(error.to_string()),
            _ => Failure::Unavailable(error.to_string()),
        }
    }
}

impl From<OrderError> for Failure {
    fn from(error: OrderError) -> Self {
        match error {
            OrderError::Io(_) => Failure::Unavailable(error.to_string()),
            OrderError::Earlier | OrderError::Refused(_) => Failure::Precondition(error.to_string()),
        }
    }
}
