//! Stacks with each kind of stored data. The released programs create them, and the current daemons must use them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use roster_tests::{
    cluster::repository,
    drive::Rctl,
    lab::{cluster::TestCluster, run},
};

use crate::hosts::CurrentRctl;

/// The published port of `store/app`.
pub(crate) const APP_PORT: u16 = 8090;

pub(crate) struct StoredData<'a> {
    pub(crate) cluster: &'a TestCluster,
    /// A project directory that the hosts do not see.
    pub(crate) checkout: &'a Path,
    /// A directory that the hosts share with this machine.
    pub(crate) shared: &'a Path,
}

fn recorded_stack(name: &str) -> PathBuf {
    repository().join("tests/released/stacks").join(name)
}

fn apply_project(rctl: &impl Rctl, directory: &Path) -> String {
    rctl.ok(&["apply", "--timeout=60s", "--settle=1s", &directory.join("compose.yaml").to_string_lossy()])
}

impl StoredData<'_> {
    pub(crate) fn create(&self) {
        self.cluster.ok(&["run", "-d", "--init", "--name", "plain", "-p", "8095:8080", "roster-hello"]);
        self.cluster.ok(&["run", "--name", "exited", "roster-hello", "sh", "-c", "echo run >> /rows; cat /rows"]);
        self.create_store();
        self.create_shards();
        self.create_project_mounts();
        self.create_backup();
    }

    /// Applies the unchanged files with the current rctl.
    pub(crate) fn apply_unchanged(&self) {
        for directory in [&recorded_stack("store"), &recorded_stack("shards"), self.checkout] {
            let output = apply_project(&CurrentRctl(self.cluster), directory);
            assert!(output.contains("Nothing to do"), "{output}");
        }
    }

    /// Uses the data after the upgrade. This replaces containers.
    pub(crate) fn verify(&self) {
        assert_eq!(self.cluster.ok(&["start", "--attach", "exited"]), "run\nrun\n");
        self.verify_store();
        self.verify_shards();
        self.verify_project_mounts();
        self.verify_restores(self.cluster);
        self.verify_restores(&CurrentRctl(self.cluster));
    }

    pub(crate) fn remove(&self) {
        self.cluster.ok(&["rm", "--force", "plain", "exited"]);
        self.cluster.ok(&["rm", "--volumes", "store", "shards", "shop"]);
    }

    fn run_script(&self, target: &str, script: &str) -> String {
        self.cluster.ok(&["exec", target, "sh", "-c", script])
    }

    fn create_store(&self) {
        let (cluster, stack) = (self.cluster, recorded_stack("store"));
        cluster.ok(&["network", "create", "outside"]);
        cluster.ok(&["volume", "create", "outside"]);
        cluster.ok(&["secret", "create", "outside", &stack.join("page").to_string_lossy()]);
        for version in ["1", "2"] {
            let mut apply = cluster.rctl_command(&["apply", "--timeout=60s", "--settle=1s"]);
            cluster.done(run(apply.arg(stack.join("compose.yaml")).env("VERSION", version)));
        }
        self.run_script("store/db", "for volume in data outside anonymous; do echo $volume > /$volume/rows; done");
    }

    /// New containers get the old data, secrets and image, also those of an earlier revision.
    fn verify_store(&self) {
        self.cluster.ok(&["restart", "--settle=1s", "store/db"]);
        self.cluster.ok(&["rollback", "--settle=1s", "store"]);
        let files =
            "cat /data/migrations /data/rows /outside/rows /anonymous/rows /run/secrets/outside /run/secrets/password";
        assert_eq!(self.run_script("store/db", files), "migrated\ndata\noutside\nanonymous\ncopied\nof the stack");
        let app = self.run_script("store/app", "echo $VERSION; cat /www/page; wget -qO- database:8080");
        assert_eq!(app, "1\ncopied\nbuilt\ndb.1\n");
    }

    fn create_shards(&self) {
        apply_project(self.cluster, &recorded_stack("shards"));
        self.run_script("shard.2", "echo row > /data/rows");
        self.cluster.ok(&["volume", "move", "shard-2"]);
    }

    fn verify_shards(&self) {
        self.cluster.ok(&["volume", "revert", "--yes", "shard-2"]);
        assert_eq!(self.run_script("shard.2", "cat /data/rows /site/page"), "row\nsent\n");

        // The released shim freezes its container, and the released rctl reverts to the snapshot.
        self.run_script("shard.1", "echo saved > /data/rows");
        CurrentRctl(self.cluster).ok(&["volume", "snapshot", "shard-1"]);
        self.run_script("shard.1", "rm /data/rows");
        self.cluster.ok(&["volume", "revert", "--yes", "shard-1"]);
        assert_eq!(self.run_script("shard.1", "cat /data/rows"), "saved\n");
    }

    fn create_project_mounts(&self) {
        let mut text = "name: p\nservices:\n".to_owned();
        for name in ["conf", "notes"] {
            fs::create_dir(self.checkout.join(name)).unwrap();
            fs::write(self.checkout.join(name).join("file"), "1").unwrap();
            text += &format!("  {name}: {{image: roster-hello, init: true, volumes: ['./{name}:/mount']}}\n");
        }
        fs::write(self.checkout.join("compose.yaml"), text).unwrap();
        self.cluster.done(run(Command::new("git").args(["init", "--quiet"]).arg(self.checkout)));
        // The worker is off, and could have files at these paths.
        let file = self.checkout.join("compose.yaml");
        self.cluster.ok(&["apply", "--timeout=60s", "--settle=1s", "--send-files", &file.to_string_lossy()]);
        self.run_script("p/notes", "printf work > /mount/work");
    }

    fn verify_project_mounts(&self) {
        let rctl = CurrentRctl(self.cluster);
        fs::write(self.checkout.join("notes/file"), "2").unwrap();
        apply_project(&rctl, self.checkout);
        assert_eq!(self.run_script("p/notes", "cat /mount/file /mount/work"), "2work");

        // The released manifest shows which directory has data.
        rctl.ok(&["rm", "--volumes", "p"]);
        let volumes = rctl.ok(&["volume", "ls", "-q"]);
        let left: Vec<&str> = volumes.lines().filter(|name| name.starts_with("p_")).collect();
        assert!(matches!(left[..], [name] if name.starts_with("p_notes-")), "{volumes}");
    }

    fn create_backup(&self) {
        self.apply_shop(self.cluster, 1);
        self.write_shop("saved");
        self.cluster.ok(&["backup", "shop", "-o", &self.shared.join("shop.tar").to_string_lossy()]);
    }

    fn verify_restores(&self, rctl: &impl Rctl) {
        let read = || self.run_script("shop/db", "echo $V $(cat /data/f /own/f /files/f)");
        self.write_shop("live");
        rctl.ok(&["restore", "--yes", "--settle=1s", &self.shared.join("shop.tar").to_string_lossy()]);
        assert_eq!(read(), "1 saved saved saved\n");

        let history = rctl.json(&["history", "shop", "-o", "json"]);
        let revision = history.iter().filter_map(|entry| entry["revision"].as_u64()).max().unwrap();
        self.apply_shop(rctl, 2);
        self.write_shop("migrated");
        rctl.ok(&["rollback", "--yes", "--settle=1s", "--data", "shop", &revision.to_string()]);
        assert_eq!(read(), "1 saved saved migrated\n");
    }

    fn apply_shop(&self, rctl: &impl Rctl, version: u32) {
        rctl.apply(&format!(
            "name: shop\nx-snapshots: 1h\nvolumes: {{data: {{}}}}\nservices:\n  db: {{image: roster-hello, init: true, \
             command: sleep inf, environment: {{V: {version}}}, volumes: ['data:/data', /own, '{}/files:/files']}}",
            self.shared.display()
        ));
    }

    fn write_shop(&self, text: &str) {
        self.run_script("shop/db", &format!("echo {text} | tee /data/f /own/f /files/f"));
    }
}
