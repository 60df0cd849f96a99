//! How each orchestrator is started in the sandbox, and how it removes a service.

use std::{
    env,
    fs::{self, File},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use clap::ValueEnum;
use roster_tests::{lab::cluster::programs, processes};

use super::sandbox::{ADDRESS, IMAGE, Result, Software};
use crate::environment;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum System {
    #[value(hide = true)]
    Roster,
    /// Roster's previous release
    Previous,
    /// With runc, on an overlay network that exists already
    Swarm,
    /// With crun and only the host's bridge, so without names across hosts
    SwarmCrun,
    /// With the Docker driver on Docker's bridge, without load balancing or DNS
    Nomad,
    /// With containerd, runc, kube-proxy and CNI's bridge, without DNS or seccomp
    Kubernetes,
}

impl System {
    pub const PEERS: [Self; 5] = [Self::Previous, Self::Swarm, Self::SwarmCrun, Self::Nomad, Self::Kubernetes];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Roster => "roster",
            Self::Previous => "previous",
            Self::Swarm => "swarm",
            Self::SwarmCrun => "swarm-crun",
            Self::Nomad => "nomad",
            Self::Kubernetes => "kubernetes",
        }
    }

    /// Whether services get a load-balanced port. Swarm's would need IPVS, which not every kernel has.
    pub(super) fn has_port(self) -> bool {
        matches!(self, Self::Roster | Self::Previous | Self::Kubernetes)
    }

    pub(super) fn software(self) -> std::result::Result<Software, String> {
        let peers = env::var_os("ROSTER_PEERS").map(PathBuf::from);
        let unpacked = |marker: &str| peers.filter(|peers| peers.join(marker).exists()).map(Software::Peers);
        match self {
            Self::Roster => Some(Software::Roster(programs())),
            Self::Previous => environment::previous_release().map(Software::Roster),
            Self::Swarm | Self::SwarmCrun => unpacked("trixie.done"),
            Self::Nomad | Self::Kubernetes => unpacked("conda.done"),
        }
        .ok_or_else(|| format!("{} is not installed, so it is not compared with (deploy/bench --peers)", self.name()))
    }

    /// Starts the daemons, loads the image, and returns the version.
    pub(super) fn start(self) -> Result<String> {
        let version = match self {
            Self::Roster | Self::Previous => start_roster(),
            Self::Swarm => start_swarm(""),
            Self::SwarmCrun => start_swarm("--add-runtime=crun=/usr/bin/crun --default-runtime=crun"),
            Self::Nomad => start_nomad(),
            Self::Kubernetes => start_kubernetes(),
        }?;
        Ok(version.lines().next().unwrap_or("unknown version").to_owned())
    }

    pub(super) fn remove(self, port: u16) -> Result<()> {
        let remove = match self {
            Self::Roster | Self::Previous => "rctl rm",
            Self::Swarm | Self::SwarmCrun => "docker service rm",
            Self::Nomad => "nomad job stop -detach -purge",
            Self::Kubernetes => "kubectl delete --wait=false deployment,service",
        };
        run(&format!("{remove} s{port}")).map(drop)
    }
}

fn start_roster() -> Result<String> {
    daemon("roster-controller --data-dir=/run/bench/controller --socket=/run/roster.sock")?;
    retry("rctl node ls", "")?;
    daemon("roster-agent --controller=unix:///run/roster.sock --data-dir=/run/bench/agent --run-dir=/run/agent")?;
    retry("rctl node ls", "Ready")?;
    run("rctl image load image.tar")?;
    run("rctl --version")
}

fn start_docker(options: &str) -> Result<()> {
    daemon(&format!("dockerd --storage-driver=overlay2 {options}"))?;
    retry("docker load --input=image.tar", "")
}

fn start_swarm(options: &str) -> Result<String> {
    start_docker(options)?;
    run(&format!("docker swarm init --advertise-addr={ADDRESS}"))?;
    run("docker network create --driver=overlay --subnet=10.201.0.0/16 bench")?;
    run("dockerd --version")
}

fn start_nomad() -> Result<String> {
    start_docker("")?;
    write_config("nomad.hcl", include_str!("config/nomad.hcl"))?;
    daemon("nomad agent -config=nomad.hcl")?;
    retry("nomad node status", "ready")?;
    run("nomad version")
}

fn start_kubernetes() -> Result<String> {
    let token = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
    write_config("tokens", &format!("{},admin,admin,system:masters\n", token.trim()))?;
    write_config("kubeconfig", &include_str!("config/kubeconfig.yaml").replace("@TOKEN@", token.trim()))?;
    write_config("kubelet.yaml", include_str!("config/kubelet.yaml"))?;
    write_config("containerd.toml", include_str!("config/containerd.toml"))?;
    fs::create_dir_all("/etc/cni/net.d")?;
    write_config("/etc/cni/net.d/pods.conflist", include_str!("config/cni.json"))?;
    daemon("containerd --config=containerd.toml")?;
    daemon("etcd --data-dir=/var/lib/etcd-data")?;
    daemon(&format!(
        "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=pki --advertise-address={ADDRESS} \
         --token-auth-file=tokens --service-cluster-ip-range=10.96.0.0/16 --service-account-key-file=accounts.key \
         --service-account-signing-key-file=accounts.key --service-account-issuer=https://{ADDRESS}:6443"
    ))?;
    retry("ctr --namespace=k8s.io images import image.tar", "")?;
    retry("kubectl get --raw=/readyz", "")?;
    daemon("kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false")?;
    daemon("kube-scheduler --kubeconfig=kubeconfig --leader-elect=false")?;
    daemon(&format!("kubelet --kubeconfig=kubeconfig --node-ip={ADDRESS} --config=kubelet.yaml"))?;
    retry("kubectl get nodes", " Ready")?;
    // With 0, kube-proxy leaves the size of the machine's conntrack table alone.
    daemon("kube-proxy --kubeconfig=kubeconfig --conntrack-max-per-core=0 --cluster-cidr=10.244.0.0/16")?;
    run("kubelet --version")
}

fn write_config(path: &str, template: &str) -> Result<()> {
    let text = template.replace("@ADDRESS@", &ADDRESS.to_string()).replace("@IMAGE@", IMAGE);
    Ok(fs::write(path, text).map_err(|error| format!("{path}: {error}"))?)
}

/// `line` is split at whitespace.
pub(super) fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().expect("a command line names a program"));
    command.args(words).stdin(Stdio::null());
    command.env("ROSTER_ENDPOINT", "unix:///run/roster.sock").env("KUBECONFIG", "/run/bench/kubeconfig");
    // CHECKPOINT_DISABLE turns off HashiCorp's update checks.
    command.env("NOMAD_ADDR", format!("http://{ADDRESS}:4646")).env("CHECKPOINT_DISABLE", "1");
    command
}

pub(super) fn run(line: &str) -> Result<String> {
    Ok(processes::run(&mut command(line))?)
}

/// Repeats a command until it succeeds and prints `expected`.
fn retry(line: &str, expected: &str) -> Result<()> {
    let found = processes::wait_resting(processes::REST, || run(line).ok().filter(|text| text.contains(expected)));
    Ok(found.map(drop).ok_or_else(|| format!("timed out waiting for {line}: {:?}", run(line)))?)
}

/// The daemon ends with the sandbox.
fn daemon(line: &str) -> Result<()> {
    spawn(command(line)).map(drop)
}

/// Starts a command whose output goes to its program's log.
pub(super) fn spawn(mut command: Command) -> Result<Child> {
    let log = File::options().create(true).append(true).open(format!("{}.log", command.get_program().display()))?;
    let child = command.stdout(log.try_clone()?).stderr(log).spawn();
    Ok(child.map_err(|error| format!("cannot start {command:?}: {error}"))?)
}
