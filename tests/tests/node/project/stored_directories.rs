//! No command overwrites what a container wrote to a stored directory, unless the user means it to.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    process::Command,
};

use roster_tests::{cluster::Cluster, drive::Rctl, processes};

use super::{IDLE, Project};

/// The node sees the checkout, so only an existing stored directory keeps `./data` from being a bind mount.
const CREATE_VOLUME: &str = "volume create --label roster.source=./data p_data-3a6eb079";

fn project<'a>(cluster: &'a Cluster, image: &str) -> Project<'a> {
    let project =
        Project::new(cluster, &format!("name: p\nservices:\n  web: {{{image}, {IDLE}, volumes: ['./data:/data']}}\n"));
    fs::create_dir(project.directory.path().join("data")).unwrap();
    project.git("init");
    project.ok(CREATE_VOLUME);
    project
}

impl Project<'_> {
    #[track_caller]
    fn git(&self, line: &str) {
        let mut git = Command::new("git");
        git.env("GIT_CONFIG_GLOBAL", "/dev/null").args(["-c", "user.name=Test", "-c", "user.email=test@example.com"]);
        processes::run(git.args(line.split(' ')).current_dir(self.directory.path())).unwrap();
    }

    #[track_caller]
    fn write_in_container(&self, name: &str, text: &str) {
        self.cluster.ok(&["exec", "p/web", "sh", "-c", &format!("printf {text} > /data/{name}")]);
    }
}

#[test]
#[ignore = "needs root"]
fn fetched_work_survives_an_undo_and_an_older_checkout_until_it_is_committed() {
    let cluster = Cluster::start();
    let project = project(&cluster, "image: roster-hello");
    project.write("data/db", "empty");
    project.write("data/code", "1");
    project.git("add .");
    project.git("commit -m first");
    project.ok("apply");
    project.write_in_container("db", "rows");
    project.ok("fetch");
    project.write("data/code", "2");
    project.ok("apply");
    project.ok("rollout undo web");
    let content = || project.ok("exec web cat /data/code /data/db");
    assert_eq!(content(), "1rows");

    project.git("restore data/db");
    let refused = project.rctl("apply");
    assert!(refused.code == 1 && refused.stderr.contains("applied: ./data/db."), "{refused:?}");
    assert_eq!(project.ok("fetch --overwrite"), "change ./data/db\n");
    project.git("switch --create rows");
    project.git("commit -m rows data/db");
    project.git("switch -");
    project.ok("apply");
    assert_eq!(content(), "2empty");
    cluster.down();
}
