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

/// A purge keeps volumes, which would count as leftovers.
#[track_caller]
fn remove(cluster: Cluster) {
    cluster.ok(&["rm", "p"]);
    cluster.ok(&["volume", "rm", "p_data-3a6eb079"]);
    cluster.down();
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
    remove(cluster);
}

#[test]
#[ignore = "needs root"]
fn neither_a_placeholder_nor_a_late_seed_disturbs_a_database() {
    let cluster = Cluster::start();
    let project = project(&cluster, "image: roster-hello");
    project.write(".gitignore", "*.db\n");
    project.ok("apply");
    project.write("data/.gitkeep", "");
    fs::set_permissions(project.directory.path().join("data"), Permissions::from_mode(0o775)).unwrap();
    assert_eq!(project.rctl("plan").code, 0, "the database would restart");

    project.write("data/app.db", "seed");
    let mut apply = project.on_terminal("apply");
    apply.until("[y/N]");
    project.write_in_container("app.db", "rows");
    apply.type_in(b"y\n");
    assert_eq!(apply.rctl.code(), Some(1), "{}", apply.shown());
    assert_eq!(project.ok("exec web cat /data/app.db"), "rows");
    remove(cluster);
}

#[test]
#[ignore = "needs root"]
fn an_implicit_build_asks_and_the_next_apply_protects_a_database() {
    let cluster = Cluster::start();
    let project = project(&cluster, "build: .");
    project.write("Dockerfile", "FROM roster-hello\n");
    project.git("add .");
    project.write("data/index", "1");
    project.ok("apply");
    project.write("data/table", "1");
    for (answer, is_run, files) in [(b"n\n", false, "index\n"), (b"y\n", true, "index\ntable\n")] {
        let mut run = project.on_terminal("run --rm web true");
        run.until("Send them? [y/N]");
        run.type_in(answer);
        assert_eq!(run.rctl.code() == Some(0), is_run, "{}", run.shown());
        assert_eq!(project.ok("exec web ls /data"), files);
    }

    // The checkout equals the deployed image again, but not the directory.
    fs::remove_file(project.directory.path().join("data/table")).unwrap();
    project.write_in_container("index", "live");
    project.ok("apply");
    assert_eq!(project.ok("exec web ls /data"), "index\ntable\n");
    remove(cluster);
}

#[test]
#[ignore = "needs root"]
fn a_file_from_one_cluster_reaches_another() {
    let (staging, production) = (Cluster::start(), Cluster::start());
    let mut project = project(&production, "image: roster-hello");
    project.write("data/code", "1");
    project.ok("apply");
    project.cluster = &staging;
    project.ok(CREATE_VOLUME);
    project.ok("apply");
    project.write_in_container("migration", "generated");
    project.ok("fetch");

    project.cluster = &production;
    project.ok("apply");
    assert_eq!(project.ok("exec web cat /data/migration"), "generated");
    project.cluster = &staging;
    project.write("data/migration", "edited");
    project.ok("apply");
    assert_eq!(project.ok("exec web cat /data/migration"), "edited");
    remove(staging);
    remove(production);
}
