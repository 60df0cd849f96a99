//! Files that Compose accepts, although they are unusual.

use std::{collections::BTreeMap, fs, path::PathBuf};

use crate::{Loaded, Options};

fn load(compose: &str, dot_env: &[u8], options: Options) -> Result<Loaded, String> {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("compose.yaml"), format!("name: shop\n{compose}")).unwrap();
    fs::write(directory.path().join(".env"), dot_env).unwrap();
    let options = Options { project_directory: Some(directory.path().to_owned()), ..options };
    crate::load(&[] as &[PathBuf], &options).map_err(|problems| problems.to_string())
}

fn image(loaded: Loaded) -> String {
    loaded.stack.services.into_values().next().unwrap().task.image
}

#[test]
fn values_that_mean_the_default_are_accepted() {
    let compose = "services: {_base: {image: '${IMAGE:-}', build: {}, network_mode: default, secrets: [empty]}}\n\
                   secrets: {empty: {file: /dev/null}}";
    let loaded = load(compose, b"", Options::default()).unwrap();
    assert!(loaded.warnings.is_empty() && loaded.renamed["_base"] == "base");
    assert_eq!(image(loaded), "shop-base");
}

#[test]
fn an_env_file_may_have_another_encoding_only_in_comments() {
    let compose = "services: {web: {image: 'web:${TAG:-1}'}}";
    assert_eq!(image(load(compose, b"# caf\xe9\nTAG=2 # \xe9\n", Options::default()).unwrap()), "web:2");
    assert!(load(compose, b"PASSWORD=caf\xe9\n", Options::default()).unwrap_err().contains("not valid UTF-8"));

    let environment = BTreeMap::from([("COMPOSE_DISABLE_ENV_FILE".to_owned(), "1".to_owned())]);
    assert_eq!(image(load(compose, b"TAG=2", Options { environment, ..Options::default() }).unwrap()), "web:1");
}

#[test]
fn only_the_selected_services_and_their_dependencies_need_their_env_files() {
    let compose = "services: {a: {image: a}, b: {image: b, env_file: missing}, c: {image: c, depends_on: [b]}}";
    let loads =
        |name: &str| load(compose, b"", Options { services: vec![name.to_owned()], ..Options::default() }).is_ok();
    assert_eq!(["a", "b", "c", "other"].map(loads), [true, false, false, false]);
}

#[test]
fn a_service_with_only_a_provider_is_refused_for_that() {
    let error = load("services: {secrets: {provider: {type: vault}}}", b"", Options::default()).unwrap_err();
    assert!(error.contains("`provider`") && !error.contains("indented"), "{error}");
}
