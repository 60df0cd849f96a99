//! Runs one `rctl docker-api` process for each container that has a socket for the Docker Engine API.
//!
//! A container's requests are parsed in a process of their own, so that they can neither delay nor crash the agent.
//! The container's shim holds the listening socket: while there is no agent, connections wait in its backlog.

use std::{collections::BTreeSet, convert::Infallible, io, path::PathBuf, process::Stdio, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use nix::sys::{prctl, signal::Signal};
use roster_agent_containers::{Runtime, linux::LinuxRuntime};
use roster_model::id::TaskId;
use roster_util::error::Chain;
use tokio::{process::Command, time::sleep};
use tracing::warn;

use crate::membership::{self, Member, Membership};

/// The pause before a server that has exited, or could not start, is started again.
const RESTART_DELAY: Duration = Duration::from_secs(2);

/// How often to check whether the node's certificate or its controllers have changed.
const CREDENTIALS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct Servers {
    pub runtime: Arc<LinuxRuntime>,
    pub membership: Arc<Membership>,
    pub data_dir: PathBuf,
    /// The controller of a node that has joined no cluster.
    pub controller: String,
}

impl Servers {
    pub async fn run(self) -> Infallible {
        let (mut served, mut servers) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            match self.runtime.api_sockets() {
                Ok(tasks) => {
                    servers.extend(tasks.into_iter().filter(|it| served.insert(it.clone())).map(|it| self.serve(it)))
                }
                Err(error) => warn!("cannot find the containers that use the Docker API: {error}"),
            }
            tokio::select! {
                () = self.runtime.new_api_socket() => {}
                Some(task) = servers.next() => drop(served.take(&task)),
            }
        }
    }

    /// Returns when the container has exited.
    async fn serve(&self, task: TaskId) -> TaskId {
        let restart = async {
            loop {
                if let Err(error) = self.serve_once(&task).await {
                    warn!(%task, "its Docker API is not served: {}", Chain(&error));
                    sleep(RESTART_DELAY).await;
                }
            }
        };
        tokio::select! {
            _ = self.runtime.ended(&task) => {}
            () = restart => {}
        }
        task
    }

    /// Returns when the server needs other credentials.
    async fn serve_once(&self, task: &TaskId) -> io::Result<()> {
        let member = self.member()?;
        let rctl = std::env::current_exe()?.with_file_name("rctl");
        let mut command = Command::new(&rctl);
        match &member {
            Some(_) => command.arg("--credentials").arg(membership::directory(&self.data_dir).path()),
            None => command.args(["--endpoint", &self.controller]),
        };
        command.args(["docker-api", "--task", task.as_str()]).env_clear().current_dir("/").kill_on_drop(true);
        command.stdin(self.runtime.api_listener(task)?).stdout(Stdio::null());
        // The next agent starts its own server. The signal follows the thread that spawns the process, which is the
        // agent's main thread.
        // SAFETY: prctl(2) is async-signal-safe.
        unsafe { command.pre_exec(|| Ok(prctl::set_pdeathsig(Signal::SIGKILL)?)) };
        let cannot_run = |error| io::Error::other(format!("cannot run {}: {error}", rctl.display()));
        let mut server = command.spawn().map_err(cannot_run)?;
        loop {
            tokio::select! {
                status = server.wait() => return Err(io::Error::other(format!("the server ended with {}", status?))),
                () = sleep(CREDENTIALS_INTERVAL) => {}
            }
            if self.member()?.as_ref().map(Arc::as_ptr) != member.as_ref().map(Arc::as_ptr) {
                return Ok(());
            }
        }
    }

    fn member(&self) -> io::Result<Option<Arc<Member>>> {
        self.membership.look().map_err(io::Error::other)
    }
}
