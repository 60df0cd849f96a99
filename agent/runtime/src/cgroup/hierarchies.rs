//! Finds the cgroup hierarchies, and creates, updates, finds and lists cgroups in them.

use std::{
    fs::{self, File},
    io,
    path::{Component, Path, PathBuf},
    time::{Duration, Instant},
};

use cgroups_rs::hierarchies::{UNIFIED_MOUNTPOINT, is_cgroup2_unified_mode};
use oci_spec::runtime::LinuxResources;

use super::{
    CgroupDirs, OWN_PARENT, Version, delegation, device_program,
    devices::{self, Rule},
    realtime,
    resources::{self, Write},
    roots::{ALWAYS, BLOCKS, CPU_SET, CPU_TIME, MAYBE, Roots},
    write,
};
use crate::{
    error::{StartError, Step},
    sys,
};

/// Timeout for moving a container's processes: each move waits for a kernel grace period.
const MOVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The host's cgroup hierarchies. A container's cgroup is a path below the root of each, such as `/roster/web-1`.
#[derive(Debug)]
pub struct Hierarchies {
    pub(super) layout: Layout,
}

#[derive(Debug)]
pub(super) enum Layout {
    V1(Box<Roots>),
    V2(PathBuf),
}

impl Hierarchies {
    pub fn open() -> Result<Self, StartError> {
        if is_cgroup2_unified_mode() {
            return Ok(Self { layout: Layout::V2(PathBuf::from(UNIFIED_MOUNTPOINT)) });
        }
        Ok(Self { layout: Layout::V1(Box::new(Roots::find()?)) })
    }

    pub fn is_v2(&self) -> bool {
        self.version() == Version::V2
    }

    pub(super) fn version(&self) -> Version {
        match self.layout {
            Layout::V1(_) => Version::V1,
            Layout::V2(_) => Version::V2,
        }
    }

    /// The cgroup's directories: those that every container has, even if missing, plus the optional ones that exist. On
    /// v1 a container gains one when it is first frozen, so call this again before killing or removing it.
    pub fn dirs(&self, path: &Path) -> Result<CgroupDirs, StartError> {
        let path = below_root(path)?;
        let roots = match &self.layout {
            Layout::V2(root) => return Ok(CgroupDirs(vec![root.join(path)])),
            Layout::V1(roots) => roots,
        };
        let mut dirs = v1_dirs(roots, &roots.always(), path)?;
        for dir in MAYBE.iter().filter_map(|controller| roots.group(controller, path)) {
            // Controllers may share a mount.
            if !dirs.contains(&dir) {
                dirs.push(dir);
            }
        }
        Ok(CgroupDirs(dirs))
    }

    /// Names of all cgroups under `parent`.
    pub fn list(&self, parent: &Path) -> Result<Vec<String>, StartError> {
        let parent = below_root(parent)?;
        let dirs = match &self.layout {
            Layout::V2(root) => vec![root.join(parent)],
            Layout::V1(roots) => v1_dirs(roots, &roots.always(), parent)?,
        };
        let mut names = Vec::new();
        for dir in dirs {
            let step = || format!("list the cgroups under {}", dir.display());
            let entries = match fs::read_dir(&dir) {
                Ok(entries) => entries,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error).step(step),
            };
            for entry in entries {
                let entry = entry.step(step)?;
                if entry.file_type().step(step)?.is_dir() {
                    names.extend(entry.file_name().into_string());
                }
            }
        }
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// Creates the cgroup with its limits. It may already exist, but must be empty, because any processes would belong
    /// to another container. `shown`: the cgroups are mounted in the container.
    ///
    /// On failure, removes the cgroups that it created.
    pub fn create(&self, path: &Path, resources: &LinuxResources, shown: bool) -> Result<CgroupDirs, StartError> {
        let path = below_root(path)?;
        let rules = devices::rules(resources.devices().as_deref().unwrap_or_default())?;
        let mut writes = resources::writes(resources, self.version())?;
        let mut made = Vec::new();
        let created = match &self.layout {
            Layout::V1(roots) => devices::v1_writes(&rules).and_then(|devices| {
                writes.extend(devices);
                create_v1(roots, path, &writes, &unlimited(roots, resources, shown), &mut made)
            }),
            Layout::V2(root) => create_v2(root, path, &writes, &rules, &mut made),
        };
        let created = created.and_then(|dirs| self.refuse_frozen(path).map(|()| dirs));
        created.map_err(|error| {
            // A cgroup that already existed is not ours, and neither is its real-time reservation.
            let is_new = |roots: &Roots| roots.get("cpu").is_some_and(|root| made.contains(&root.join(path)));
            let released = match &self.layout {
                Layout::V1(roots) if is_new(roots) => self.release(path),
                _ => Ok(()),
            };
            let error = match released {
                Ok(()) => error,
                Err(left) => StartError::Step { step: error.to_string(), error: left.to_string() },
            };
            remove_created(made, error)
        })
    }

    /// Releases the real-time budget reserved for a cgroup in its ancestors. Call this before removing it.
    pub fn release(&self, path: &Path) -> Result<(), StartError> {
        match &self.layout {
            Layout::V1(roots) => {
                roots.get("cpu").map_or(Ok(()), |root| realtime::release(root, OWN_PARENT, below_root(path)?))
            }
            Layout::V2(_) => Ok(()),
        }
    }

    /// Updates the limits of a cgroup created by [`Self::create`], including limits of controllers not used so far.
    ///
    /// Device rules are not updated. Values that constrain each other must be given together: memory with swap, and a
    /// quota with its period. Omitted values stay unchanged.
    pub fn update(&self, path: &Path, resources: &LinuxResources) -> Result<(), StartError> {
        let home = self.home(path)?;
        let path = below_root(path)?;
        let writes = resources::writes(resources, self.version())?;
        let memory = resources.memory().as_ref();
        if let Some(memory) = memory.filter(|memory| memory.check_before_update() == Some(true)) {
            let file = match &self.layout {
                Layout::V1(roots) => roots.need("memory")?.join(path).join("memory.usage_in_bytes"),
                Layout::V2(_) => home.join("memory.current"),
            };
            resources::refuse_less_than_used(memory, read_number(&file)?)?;
        }
        match &self.layout {
            Layout::V1(roots) => update_v1(roots, path, &writes, &CgroupDirs(vec![home])),
            Layout::V2(root) => {
                delegation::enable(root, &home, &asked_v2(&writes))?;
                write::apply(&writes, |_| Ok(home.clone()))
            }
        }
    }

    /// Whether the cgroup exists.
    pub fn has(&self, path: &Path) -> bool {
        self.home(path).is_ok()
    }

    /// The cgroup's first directory, which determines whether the cgroup exists and which processes it has.
    pub(super) fn home(&self, path: &Path) -> Result<PathBuf, StartError> {
        let path = below_root(path)?;
        let home = match &self.layout {
            Layout::V1(roots) => roots.need(ALWAYS[0])?.join(path),
            Layout::V2(root) => root.join(path),
        };
        fs::metadata(&home).step(|| format!("find the cgroup {}", home.display()))?;
        Ok(home)
    }
}

/// The v1 controllers to join even without a limit. Docker reads the metrics of whichever cgroup a container is in,
/// even the host's; a config with a `blockIO` section, even an empty one, comes from a caller that reads those metrics.
/// Java ignores all limits if it sees cgroups but no cpuset among them.
fn unlimited(roots: &Roots, resources: &LinuxResources, shown: bool) -> Vec<&'static str> {
    let blocks = resources.block_io().as_ref().map(|_| BLOCKS);
    let all = [Some(CPU_TIME), shown.then_some(CPU_SET), blocks];
    all.into_iter().flatten().filter(|controller| roots.get(controller).is_some()).collect()
}

fn create_v1(
    roots: &Roots,
    path: &Path,
    writes: &[Write],
    unlimited: &[&'static str],
    made: &mut Vec<PathBuf>,
) -> Result<CgroupDirs, StartError> {
    let mut controllers = roots.always();
    controllers.extend(unlimited);
    controllers.extend(writes.iter().map(|write| write.controller.as_str()));
    let dirs = CgroupDirs(v1_dirs(roots, &controllers, path)?);
    make_all(&dirs, made)?;
    fill_cpuset(roots, path, &dirs)?;
    limit_v1(roots, path, writes)?;
    Ok(dirs)
}

fn create_v2(
    root: &Path,
    path: &Path,
    writes: &[Write],
    rules: &[Rule],
    made: &mut Vec<PathBuf>,
) -> Result<CgroupDirs, StartError> {
    let group = root.join(path);
    let dirs = CgroupDirs(vec![group.clone()]);
    make_all(&dirs, made)?;
    delegation::enable(root, &group, &asked_v2(writes))?;
    write::apply(writes, |_| Ok(group.clone()))?;
    if !rules.is_empty() {
        restrict_devices(&group, rules)?;
    }
    Ok(dirs)
}

pub(super) fn restrict_devices(group: &Path, rules: &[Rule]) -> Result<(), StartError> {
    let program = sys::load_program(sys::ProgramKind::Devices, &device_program::program(rules))
        .step(|| "load the eBPF program that restricts devices".to_owned())?;
    let step = || format!("restrict the devices of {}", group.display());
    sys::attach_device_program(program, File::open(group).step(step)?).step(step)
}

/// Processes are moved into a newly created cgroup only after its limits are set.
fn update_v1(roots: &Roots, path: &Path, writes: &[Write], home: &CgroupDirs) -> Result<(), StartError> {
    let controllers: Vec<&str> = writes.iter().map(|write| write.controller.as_str()).collect();
    let dirs = CgroupDirs(v1_dirs(roots, &controllers, path)?);
    let new: Vec<&PathBuf> = dirs.0.iter().filter(|dir| !dir.exists()).collect();
    let mut made = Vec::new();
    for dir in &new {
        make(dir, &mut made)?;
    }
    let updated = fill_cpuset(roots, path, &dirs).and_then(|()| limit_v1(roots, path, writes));
    if let Err(error) = updated {
        return Err(remove_created(made, error));
    }
    for dir in new {
        home.move_all_into(dir, Instant::now() + MOVE_TIMEOUT)
            .step(|| format!("move the container's processes to {}", dir.display()))?;
    }
    Ok(())
}

fn limit_v1(roots: &Roots, path: &Path, writes: &[Write]) -> Result<(), StartError> {
    let apply = || write::apply(writes, |controller| Ok(roots.need(controller)?.join(path)));
    let budgeted = |root: &&Path| writes.iter().any(realtime::is_about) && root.join(realtime::RUNTIME).exists();
    let Some(root) = roots.get("cpu").filter(budgeted) else { return apply() };
    let mut tries = 1;
    loop {
        let limited = realtime::make_room(root, OWN_PARENT, path, writes).and_then(|()| apply());
        if limited.is_ok() || tries == realtime::TRIES {
            return limited.and_then(|()| realtime::shrink_ancestors(root, OWN_PARENT, path));
        }
        // Another container may have taken the real-time budget meanwhile.
        tries += 1;
    }
}

/// The controllers that have a limit to set. Files that start with `cgroup.` exist in every cgroup.
fn asked_v2(writes: &[Write]) -> Vec<&str> {
    let mut asked = Vec::new();
    for write in writes {
        if write.controller != "cgroup" && !asked.contains(&write.controller.as_str()) {
            asked.push(write.controller.as_str());
        }
    }
    asked
}

fn make_all(dirs: &CgroupDirs, made: &mut Vec<PathBuf>) -> Result<(), StartError> {
    for dir in &dirs.0 {
        make(dir, made)?;
    }
    // Some of the directories already existed.
    if made.len() < dirs.0.len() {
        let processes =
            dirs.processes().step(|| format!("list the processes of the cgroup {}", dirs.0[0].display()))?;
        if !processes.is_empty() {
            let reason = format!("processes {processes:?} are in it: stop them, or choose another cgroup");
            return Err(StartError::impossible(format!("using the cgroup {}", dirs.0[0].display()), reason));
        }
    }
    Ok(())
}

pub(super) fn make(dir: &Path, made: &mut Vec<PathBuf>) -> Result<(), StartError> {
    let step = || format!("create the cgroup {}", dir.display());
    let mut result = fs::create_dir(dir);
    if let (Err(error), Some(parent)) = (&result, dir.parent())
        && error.kind() == io::ErrorKind::NotFound
    {
        fs::create_dir_all(parent).step(step)?;
        result = fs::create_dir(dir);
    }
    match result {
        Ok(()) => made.push(dir.to_owned()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error).step(step),
    }
    Ok(())
}

fn remove_created(made: Vec<PathBuf>, error: StartError) -> StartError {
    match CgroupDirs(made).remove() {
        Ok(()) => error,
        Err(left) => StartError::Step { step: format!("{error}; then remove the cgroup"), error: left.to_string() },
    }
}

/// A new v1 cpuset has no CPUs or memory nodes and cannot be joined: fill it and its ancestors from their parents.
fn fill_cpuset(roots: &Roots, path: &Path, dirs: &CgroupDirs) -> Result<(), StartError> {
    let Some(root) = roots.get("cpuset") else { return Ok(()) };
    if !dirs.0.contains(&root.join(path)) {
        return Ok(());
    }
    for file in ["cpuset.cpus", "cpuset.mems"] {
        let read = |path: &Path| fs::read_to_string(path).step(|| format!("read {}", path.display()));
        let mut above = read(&root.join(file))?;
        let mut dir = root.to_owned();
        for name in path {
            dir.push(name);
            let own = dir.join(file);
            let set = read(&own)?;
            if set.trim().is_empty() {
                fs::write(&own, &above).step(|| format!("write {:?} to {}", above.trim(), own.display()))?;
            } else {
                above = set;
            }
        }
    }
    Ok(())
}

/// The directories without duplicates, because controllers may share a mount.
fn v1_dirs(roots: &Roots, controllers: &[&str], path: &Path) -> Result<Vec<PathBuf>, StartError> {
    let mut dirs = Vec::new();
    for controller in controllers {
        let dir = roots.need(controller)?.join(path);
        if !dirs.contains(&dir) {
            dirs.push(dir);
        }
    }
    Ok(dirs)
}

/// Strips the leading slash. Rejects the root itself and paths outside it.
pub(super) fn below_root(path: &Path) -> Result<&Path, StartError> {
    let relative = path.strip_prefix("/").unwrap_or(path);
    let plain = relative.components().all(|part| matches!(part, Component::Normal(_)));
    if !plain || relative.as_os_str().is_empty() {
        let reason = "it must name a group below the root, such as /roster/web-1, without `..`";
        return Err(StartError::impossible(format!("using the cgroup {:?}", path.display().to_string()), reason));
    }
    Ok(relative)
}

fn read_number(path: &Path) -> Result<u64, StartError> {
    let step = || format!("read {}", path.display());
    fs::read_to_string(path).step(step)?.trim().parse().map_err(io::Error::other).step(step)
}
