//! `roster-shim kept`: runs a host program interactively in a failed container that was kept for debugging.
//!
//! The files are as the container left them, and writes persist. Everything else is created again and lasts only as
//! long as the program: all namespaces (the network has only loopback), an init, and the container's limits. Bind
//! mounts from the host are read-only, because the replacement container uses them by now.

use std::{borrow::Cow, path::Path};

use nix::{libc, unistd::Pid};
use oci_spec::runtime::{LinuxNamespaceBuilder, LinuxNamespaceType, Mount, Spec};
use roster_runtime::{
    cgroup::CgroupDirs,
    channel::Channel,
    container::{self, ANNOTATION_CREATE, ANNOTATION_INIT, InitArgs},
    enter::Entered,
    error::{StartError, Step},
    rootfs::toolbox::Toolbox,
    sys,
};

use crate::{
    live::{Agent, serve, streams, take_over, watch},
    process::kill,
    record::BundleDir,
};

pub(crate) fn kept(bundle: &BundleDir, cgroup: &CgroupDirs) -> Result<(), StartError> {
    serve(|agent| begin(agent, bundle, cgroup))
}

fn begin(agent: &Agent, bundle: &BundleDir, cgroup: &CgroupDirs) -> Result<Option<i32>, StartError> {
    let order = agent.order().step(|| "read the request".to_owned())?;
    let mut spec = bundle.spec()?;
    isolate(&mut spec, &bundle.0)?;
    take_over(&mut spec, &order)?;
    let toolbox = order.tools.then(|| Toolbox::of_host(&bundle.rootfs())).transpose()?;
    let (stdio, ours) = streams(&order)?;
    let (channel, process) = Channel::pair().step(|| "create a socket pair".to_owned())?;
    let cgroup_handles = cgroup.join_handles().step(|| "open the container's cgroup".to_owned())?;
    // SAFETY: the shim never starts a thread.
    match unsafe { container::fork(libc::CLONE_NEWPID, &cgroup_handles) }? {
        sys::Forked::Child => {
            drop((channel, ours));
            let birth = InitArgs {
                id: bundle.id(),
                bundle: &bundle.0,
                mapped: None,
                sysctls: None,
                cgroup_handles,
                cgroup,
                stdio,
                channel: process,
                dies_with_maker: true,
                start: None,
                ended: None,
                preserved: 0,
                sockets: 0,
                no_pivot: false,
                keep_keyring: false,
                hears_filter: false,
                toolbox,
            };
            container::become_container(birth, || Ok(Cow::Owned(spec)))
        }
        sys::Forked::Parent { child, pidfd } => {
            drop((process, cgroup_handles, stdio, toolbox));
            let init = i32::try_from(child).map_err(std::io::Error::other);
            let init = Pid::from_raw(init.step(|| "read a process id".to_owned())?);
            let entered = Entered { pid: child, pidfd, channel, reaper: None };
            let ended = watch(agent, &entered, init, ours);
            if let Ok(Some(_)) = ended {
                return ended;
            }
            let killed = kill(&entered.pidfd).and_then(|()| entered.wait());
            ended.and(killed.map(|_| None).step(|| "kill the program".to_owned()))
        }
    }
}

/// Isolates the container from the host, its service's network, and its replacement's data. `own`: the directory of its
/// kept files.
fn isolate(spec: &mut Spec, own: &Path) -> Result<(), StartError> {
    use LinuxNamespaceType::{Cgroup, Ipc, Mount as Mounts, Network, Pid as Pids, Uts};
    let namespaces: Result<Vec<_>, _> = [Mounts, Uts, Cgroup, Pids, Ipc, Network]
        .map(|typ| LinuxNamespaceBuilder::default().typ(typ).build())
        .into_iter()
        .collect();
    let namespaces = namespaces.map_err(std::io::Error::other).step(|| "configure the namespaces".to_owned())?;
    let missing = || StartError::impossible("debugging the container", "config.json has no `linux`");
    spec.linux_mut().as_mut().ok_or_else(missing)?.set_namespaces(Some(namespaces));
    let is_there = |mount: &Mount| !is_bind(mount) || mount.source().as_ref().is_some_and(|source| source.exists());
    let mut mounts: Vec<Mount> = spec.mounts().iter().flatten().filter(|mount| is_there(mount)).cloned().collect();
    let foreign =
        |mount: &&mut Mount| is_bind(mount) && !mount.source().as_ref().is_some_and(|source| source.starts_with(own));
    for mount in mounts.iter_mut().filter(foreign) {
        let words = ["rbind", "rprivate", "rro", "rnosuid", "rnodev"].map(str::to_owned);
        mount.set_options(Some(words.to_vec()));
    }
    spec.set_mounts(Some(mounts));
    // The hooks already ran when the container was created, possibly on resources that its replacement now uses.
    spec.set_hooks(None);
    let mut annotations = spec.annotations().clone().unwrap_or_default();
    annotations.remove(ANNOTATION_CREATE);
    annotations.insert(ANNOTATION_INIT.to_owned(), "true".to_owned());
    spec.set_annotations(Some(annotations));
    Ok(())
}

fn is_bind(mount: &Mount) -> bool {
    mount.typ().as_deref() == Some("bind")
}
