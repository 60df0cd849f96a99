//! The recipe in `deploy/examples/course`, with twelve students who work at the same time.

use std::{fs, path::PathBuf, thread};

use roster_tests::{
    cluster::{bin, repository},
    drive::{Output, Rctl},
    lab::cluster::TestCluster,
    wait,
};

use crate::http_names::get;

struct Student<'a> {
    cluster: &'a TestCluster,
    name: String,
    home: PathBuf,
}

impl Student<'_> {
    fn write(&self, file: &str, text: &str) {
        fs::write(self.home.join("assignment").join(file), text).unwrap();
    }

    fn write_code(&self, command: &str) {
        self.write("Dockerfile", &format!("FROM roster-hello\nCOPY author /www/\nSTOPSIGNAL SIGKILL\nCMD {command}\n"));
    }

    #[track_caller]
    fn rctl(&self, line: &str, code: i32) -> String {
        let mut command = self.cluster.done(self.cluster.lab.operator()).command(bin("rctl"));
        command.current_dir(self.home.join("assignment")).env("XDG_CONFIG_HOME", &self.home).args(line.split(' '));
        let output = Output::from(command.output().unwrap());
        let is_disturbed =
            ["last applied", "another stack", "planning again"].iter().any(|text| output.stderr.contains(text));
        assert!(output.code == code && !is_disturbed, "{}: {line}: {output:?}", self.name);
        output.stdout
    }
}

fn all_at_once(students: &[Student<'_>], step: impl Fn(&Student<'_>) + Sync) {
    thread::scope(|scope| {
        for student in students {
            scope.spawn(|| step(student));
        }
    });
}

#[test]
#[ignore = "needs root"]
fn twelve_students_see_only_their_own_code_and_data() {
    let manual = fs::read_to_string(repository().join("deploy/examples/course/README.md")).unwrap();
    let recipe = manual.split_once("# One cluster for a course").unwrap().1;
    let compose = recipe.split("```").find_map(|block| block.strip_prefix("yaml\n")).unwrap();
    let cluster = TestCluster::up(3, 1);
    let homes = tempfile::tempdir().unwrap();
    let names = (1..=12).map(|number| format!("student{number}"));
    let students =
        Vec::from_iter(names.map(|name| Student { cluster: &cluster, home: homes.path().join(&name), name }));

    all_at_once(&students, |student| {
        let out = format!("--out={}/key.json", student.home.display());
        cluster.ok(&["user", "add", &student.name, "--role=operator", "--until=2100-01-01", &out]);
        fs::create_dir(student.home.join("assignment")).unwrap();
        student.rctl("context set course --from ../key.json --use", 0);
        student.write(".env", &format!("COMPOSE_PROJECT_NAME={}", student.name));
        student.write("compose.yaml", compose);
        student.write("author", &student.name);
        student.write_code("/bin/serve");
    });
    all_at_once(&students, |student| {
        assert_eq!(student.rctl("apply", 0).matches("/web  create").count(), 1);
        student.rctl("cp author web:/data/author", 0);
    });
    all_at_once(&students, |student| {
        student.write_code("exit 1");
        student.rctl("apply --timeout=10s", 3);
        student.rctl("rollback", 0);
    });
    all_at_once(&students, |student| {
        assert_eq!(student.rctl("exec web cat /www/author /data/author", 0), student.name.repeat(2));
        wait::until("the student's own page", || {
            let page = get(&cluster, "h2", &format!("{}.course.example/author", student.name));
            if page == student.name { Ok(()) } else { Err(page) }
        });
        student.rctl(&format!("rm -v {}", student.name), 0);
    });
    assert_eq!(cluster.ok(&["services", "-q"]) + &cluster.ok(&["volume", "ls", "-q"]), "");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_service_that_names_a_built_image_keeps_its_own_project_s_code() {
    let (cluster, directory) = (TestCluster::up(1, 1), tempfile::tempdir().unwrap());
    let file = directory.path().join("compose.yaml").to_string_lossy().into_owned();
    fs::write(&file, "services: {web: {build: ., image: 'hw:1'}, worker: {image: 'hw:1'}}").unwrap();
    for name in ["ann", "ben"] {
        let dockerfile = format!("FROM roster-hello\nENV AUTHOR={name}\nSTOPSIGNAL SIGKILL\nCMD sleep inf\n");
        fs::write(directory.path().join("Dockerfile"), dockerfile).unwrap();
        cluster.ok(&["apply", "--settle=0s", "-p", name, &file]);
        assert_eq!(cluster.rctl(&["plan", "-p", name, &file]).code, 0);
    }
    cluster.ok(&["restart", "--settle=0s", "ann"]);
    assert_eq!(cluster.ok(&["exec", "ann/worker", "sh", "-c", "echo $AUTHOR"]), "ann\n");
    cluster.down();
}
