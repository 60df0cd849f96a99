//! A stored project directory is data only once a container has written to it.

use std::fs;

use roster_tests::{
    drive::{Output, Rctl, is_running},
    heartbeat,
    lab::cluster::{TestCluster, programs},
    ui, wait,
};
use serde_json::json;
use tempfile::TempDir;

use super::node;

const FILE: &str = "
name: shop
services:
  web: &web
    image: roster-hello
    init: true
    command: sleep inf
    volumes: ['./conf:/conf']
    deploy: {replicas: 2, update_config: {monitor: 1s}, placement: {constraints: [node.hostname != h1]}}
  shop: *web
  notebook: {<<: *web, volumes: ['./notes:/notes']}
";

/// A checkout that no host sees. Its services start on `h2`.
struct Project {
    cluster: TestCluster,
    checkout: TempDir,
}

impl Project {
    fn deploy(configure: fn(&mut TestCluster)) -> Self {
        let checkout = tempfile::tempdir().unwrap();
        let cluster = TestCluster::up_with(3, 1, &programs(), |cluster| {
            configure(cluster);
            cluster.lab.separate_files(checkout.path()).unwrap();
        });
        for directory in ["conf", "notes"] {
            fs::create_dir(checkout.path().join(directory)).unwrap();
            fs::write(checkout.path().join(directory).join("file"), "sent").unwrap();
        }
        fs::write(checkout.path().join("compose.yaml"), FILE).unwrap();
        let project = Self { cluster, checkout };
        project.ok("node pause h3");
        project.ok("apply --send-files");
        project.ok("node activate h3");
        project
    }

    #[track_caller]
    fn ok(&self, line: &str) -> Output {
        let mut command = self.cluster.rctl_command(&Vec::from_iter(line.split(' ')));
        let output = Output::from(command.current_dir(self.checkout.path()).output().unwrap());
        assert_eq!(output.code, 0, "{line}: {output:?}");
        output
    }

    /// The names that begin with the prefix. A volume sorts before its copies.
    fn volumes(&self, prefix: &str) -> Vec<String> {
        self.ok("volume ls -q").stdout.lines().filter(|name| name.starts_with(prefix)).map(str::to_owned).collect()
    }

    /// Waits until only the directories of these sources count as unwritten.
    #[track_caller]
    fn until_as_sent(&self, sources: &[&str]) {
        let expected = Vec::from_iter(sources.iter().map(|source| self.volumes(&format!("shop_{source}")).remove(0)));
        wait::until("the nodes to report which directory has data", || {
            let mut volumes = self.cluster.json(&["volume", "ls", "-o", "json"]);
            volumes.retain(|volume| volume["as_sent"] == true);
            if volumes.iter().map(|volume| &volume["name"]).eq(&expected) { Ok(()) } else { Err(volumes) }
        });
    }

    #[track_caller]
    fn until_running_on(&self, host: &str, expected: &[&str]) {
        wait::until(&format!("{expected:?} to run on {host}"), || {
            let tasks = self.cluster.tasks();
            let running = tasks.iter().filter(|task| is_running(task) && node(task) == host);
            let mut names: Vec<_> = running.filter_map(|task| task["name"].as_str()).collect();
            names.sort_unstable();
            if names == expected { Ok(()) } else { Err(tasks) }
        });
    }
}

#[test]
#[ignore = "needs root"]
fn only_a_written_directory_keeps_its_replicas_on_a_failed_or_drained_node() {
    let project = Project::deploy(|cluster| cluster.configure(heartbeat::SETTING, "2s"));
    project.until_as_sent(&["conf", "notes"]);
    project.ok("exec notebook.1 cp /notes/file /notes/work");
    project.until_as_sent(&["conf"]);

    project.cluster.kill("h2");
    project.until_running_on("h3", &["shop.1", "shop.2", "web.1", "web.2"]);
    assert_eq!(project.ok("exec web.1 cat /conf/file").stdout, "sent");
    project.cluster.start("h2");
    // Until the agent reports, the tasks from before the failure are listed.
    wait::until("the notebook to run with its file", || {
        let output = project.cluster.rctl(&["exec", "shop/notebook.1", "cat", "/notes/work"]);
        if output.stdout == "sent" { Ok(()) } else { Err(output) }
    });
    project.until_running_on("h2", &["notebook.1", "notebook.2"]);
    wait::until("the old directory to be kept", || {
        let volumes = project.cluster.json(&["volume", "ls", "-o", "json"]);
        if volumes.iter().any(|volume| volume["copy_role"] == "kept") { Ok(()) } else { Err(volumes) }
    });

    project.until_as_sent(&["conf"]);
    project.ok("node drain h3");
    assert_eq!(project.ok("exec web.2 cat /conf/file").stdout, "sent");
    project.ok("node activate h3");
    project.until_as_sent(&["conf"]);
    let plan = ui::act(&mut project.cluster.rctl_command(&[]), &json!({"kind": "drain", "node": "h2"}));
    for (name, action) in [("shop/web", "replace"), ("shop/notebook", "keep")] {
        let service = plan["services"].as_array().unwrap().iter().find(|service| service["service"] == name);
        assert!(service.is_some_and(|service| service["slots"][0]["action"] == action), "{plan:#}");
    }
    project.until_running_on("h3", &["shop.1", "shop.2", "web.1", "web.2"]);
    assert_eq!(project.cluster.rctl(&["node", "drain", "h2"]).code, 3);
    project.until_running_on("h2", &["notebook.1", "notebook.2"]);
    project.cluster.down();
}

#[test]
#[ignore = "needs root"]
fn only_volume_rm_deletes_a_written_directory_and_imports_find_its_files() {
    let project = Project::deploy(|_| {});
    let partial = project.ok("plan web");
    assert!(!(partial.stdout + &partial.stderr).contains("--prune"));
    let notes = project.volumes("shop_notes").remove(0);
    project.ok("exec notebook.1 mv /notes/file /notes/work");
    for removal in ["rm -v shop/", "volume prune --all --yes"] {
        assert!(project.ok(removal).stdout.contains(&format!("kept {notes}")));
        assert_eq!(project.volumes("shop_"), [notes.as_str()]);
    }

    project.ok(&format!("volume export {notes} -o project.tar"));
    project.ok("volume import plain project.tar");
    project.ok("run --rm -v plain:/data roster-hello mv /data/work /data/more");
    project.ok("volume export plain -o plain.tar");
    project.ok(&format!("volume rm {notes}"));
    // As in a restore to a new cluster, the volume does not exist yet.
    project.ok(&format!("volume import --node h2 {notes} project.tar"));
    project.ok("apply --send-files notebook");
    project.ok(&format!("volume import {notes} plain.tar"));
    assert_eq!(project.ok("exec notebook.1 cat /notes/work /notes/more").stdout, "sentsent");
    project.cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_write_while_a_mount_becomes_read_only_is_reported_and_kept() {
    const WARNING: &str = "a container wrote to";
    let project = Project::deploy(|_| {});
    let file = project.checkout.path().join("compose.yaml");
    let writer = FILE.replace("{<<: *web,", "{<<: *web, pre_stop: [{command: 'cp /notes/file /notes/late'}],");
    project.ok("rm shop/notebook");
    fs::write(&file, writer).unwrap();
    project.ok("apply");

    fs::write(&file, FILE.replace("']", ":ro']")).unwrap();
    for command in ["apply", "plan"] {
        let warnings = project.ok(command).stderr;
        assert!(warnings.matches(WARNING).count() == 1 && warnings.contains("`rctl fetch ./notes`"), "{warnings}");
    }
    project.ok("rm -v shop/");
    project.ok("fetch ./notes");
    assert_eq!(fs::read_to_string(project.checkout.path().join("notes/late")).unwrap(), "sent");
    project.cluster.down();
}
