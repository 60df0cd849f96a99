//! Compares Roster's reading of generated projects with Docker Compose's.
//!
//! `docker compose config` prints one file in the long syntax, with variables and paths resolved, and commands split.
//! That file must give the same services and builds as the project.

mod projects;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use roster_compose::{Loaded, Options, build_spec::Dockerfile};

fn number(variable: &str, default: u64) -> u64 {
    env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

/// `None` if Compose refuses the project.
fn resolve_with_compose(program: &Path, directory: &Path) -> Option<String> {
    let mut command = Command::new(program);
    command.args(["config", "--format", "json"]).current_dir(directory).env_clear().envs(projects::SHELL);
    let output = command.output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

/// The lines that describe what would be built and deployed.
fn describe(mut loaded: Loaded) -> Vec<String> {
    for service in loaded.stack.services.values_mut() {
        service.task.ports.sort_by_key(|port| format!("{port:?}"));
    }
    // Compose prints the default path of a Dockerfile.
    for build in loaded.builds.values_mut().filter(|build| matches!(build.dockerfile, Dockerfile::File(None))) {
        build.dockerfile = Dockerfile::File(build.dockerfile_path(None));
    }
    format!("{:#?}\n{:#?}", loaded.stack, loaded.builds).lines().map(str::to_owned).collect()
}

/// `Ok(false)` if the project is invalid for Compose.
fn compare(program: &Path, directory: &Path) -> Result<bool, String> {
    let Some(resolved) = resolve_with_compose(program, directory) else { return Ok(false) };
    let mut environment = projects::SHELL.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    environment.push(("PWD".to_owned(), directory.display().to_string()));
    let options = Options {
        project_directory: Some(directory.to_owned()),
        environment: environment.into_iter().collect(),
        ..Options::default()
    };
    let ours = roster_compose::load(&[] as &[PathBuf], &options).map_err(|problems| problems.to_string())?;
    let without_variables = Options { env_files: vec!["/dev/null".into()], ..Options::default() };
    let theirs = roster_compose::load_input("config", resolved, directory.to_owned(), &without_variables);
    let (ours, theirs) = (describe(ours), describe(theirs.map_err(|problems| problems.to_string())?));
    let Some(line) = ours.iter().zip(&theirs).position(|(ours, theirs)| ours != theirs) else { return Ok(true) };
    let excerpt = |lines: &[String]| lines[line.saturating_sub(4)..lines.len().min(line + 4)].join("\n");
    Err(format!("Roster:\n{}\nCompose:\n{}", excerpt(&ours), excerpt(&theirs)))
}

#[test]
fn generated_projects_mean_what_they_mean_to_compose() {
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools/clients/bin/docker-compose");
    if !program.exists() {
        return roster_util::testing::skip("needs Docker Compose from conda-forge");
    }
    let (first, count) = (number("PROPTEST_RNG_SEED", 0), number("ROSTER_COMPOSE_PROJECTS", 100));
    let mut compared = 0;
    let mut differences = Vec::new();
    for seed in first..first + count {
        let files = projects::generate(&mut ChaCha8Rng::seed_from_u64(seed));
        let directory = tempfile::tempdir().unwrap();
        for (path, text) in &files {
            let path = directory.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        match compare(&program, directory.path()) {
            Ok(is_valid) => compared += u64::from(is_valid),
            Err(difference) => {
                let texts: Vec<String> = files.iter().map(|(path, text)| format!("--- {path}\n{text}")).collect();
                differences.push(format!("=== PROPTEST_RNG_SEED={seed}\n{difference}\n{}", texts.concat()));
            }
        }
    }
    assert!(differences.is_empty(), "{} projects differ:\n{}", differences.len(), differences.concat());
    println!("Compose accepts {compared} of {count} projects");
    assert!(compared * 2 >= count, "Compose refuses too many projects");
}
