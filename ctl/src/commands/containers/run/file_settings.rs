//! Compares a deployed service with the Compose file, whose settings `docker compose run` would use. Pure.

use roster_model::{image::ImageName, spec::TaskSpec};
use roster_proto::wire;

/// The keys in which the task that `request` asks for would differ from the file.
pub(super) fn differing_keys(request: &wire::RunRequest, deployed: &TaskSpec, file: &TaskSpec) -> Vec<&'static str> {
    let mut variables = deployed.environment.keys().chain(file.environment.keys());
    let has_other_variable = variables
        .any(|name| !request.env.contains_key(name) && deployed.environment.get(name) != file.environment.get(name));
    let has_new_mount = file.mounts.iter().any(|new| deployed.mounts.iter().all(|old| old.target() != new.target()));
    let has_new_volume = file.volumes().any(|new| deployed.volumes().all(|old| old != new));
    let has_new_file = file.files.iter().any(|new| deployed.files.iter().all(|old| old.file != new.file));
    let has_new_network =
        file.networks.iter().any(|new| deployed.networks.iter().all(|old| old.network != new.network));
    let keeps_entrypoint = request.entrypoint.is_none();
    let keys = [
        ("image", has_other_image(deployed, file)),
        ("entrypoint", keeps_entrypoint && deployed.entrypoint != file.entrypoint),
        ("command", keeps_entrypoint && request.command.is_none() && deployed.command != file.command),
        ("environment", has_other_variable),
        ("user", request.user.is_none() && deployed.user != file.user),
        ("working_dir", request.working_dir.is_none() && deployed.working_dir != file.working_dir),
        ("volumes", has_new_mount || has_new_volume),
        ("secrets or configs", has_new_file),
        ("networks", has_new_network),
    ];
    keys.into_iter().filter_map(|(key, differs)| differs.then_some(key)).collect()
}

/// The deployed image is usually pinned to a digest, which counts only if the file has one too.
pub(super) fn has_other_image(deployed: &TaskSpec, file: &TaskSpec) -> bool {
    let compared = match deployed.image.split_once('@') {
        Some((name, _)) if !file.image.contains('@') => name,
        _ => &deployed.image,
    };
    ImageName::split(compared).familiar() != ImageName::split(&file.image).familiar()
}

/// Adds the file's settings that the command line does not override.
pub(super) fn add_to_request(request: &mut wire::RunRequest, file: &TaskSpec) {
    for (name, value) in &file.environment {
        request.env.entry(name.clone()).or_insert_with(|| value.clone());
    }
    let words = |words: &Option<Vec<String>>| words.clone().map(|values| wire::StringList { values });
    // `--entrypoint` discards the service's command.
    if request.entrypoint.is_none() {
        request.entrypoint = words(&file.entrypoint);
        request.command = request.command.take().or_else(|| words(&file.command));
    }
    request.user = request.user.take().or_else(|| file.user.clone());
    request.working_dir = request.working_dir.take().or_else(|| file.working_dir.clone());
}

#[cfg(test)]
mod tests {
    use roster_model::spec::ServiceSpec;

    use super::*;

    fn task(image: &str, variables: &[(&str, &str)]) -> TaskSpec {
        let environment = variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        TaskSpec { environment, ..ServiceSpec::of_image(image, 1).task }
    }

    #[test]
    fn a_pin_is_no_other_image() {
        for (deployed, file, expected) in [
            ("app:1@sha256:a", "app:1", false),
            ("app@sha256:a", "docker.io/library/app:latest", false),
            ("app:1@sha256:a", "app:2", true),
            ("app@sha256:a", "app@sha256:b", true),
        ] {
            assert_eq!(has_other_image(&task(deployed, &[]), &task(file, &[])), expected, "{deployed} and {file}");
        }
    }

    #[test]
    fn the_command_line_wins_over_the_file_and_removed_settings_still_differ() {
        let deployed = TaskSpec { user: Some("old".to_owned()), ..task("app", &[("A", "1"), ("B", "1")]) };
        let file = TaskSpec { command: Some(vec!["new".to_owned()]), ..task("app", &[("A", "2"), ("B", "2")]) };
        let mut request = wire::RunRequest { env: [("B".to_owned(), "3".to_owned())].into(), ..Default::default() };
        assert_eq!(differing_keys(&request, &deployed, &file), ["command", "environment", "user"]);
        add_to_request(&mut request, &file);
        assert_eq!((request.env["A"].as_str(), request.env["B"].as_str()), ("2", "3"));
        assert_eq!(differing_keys(&request, &deployed, &file), ["user"]);
    }
}
