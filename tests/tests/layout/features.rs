//! The quick start, the workspace's tests and each crate's tests enable the same features, so they share one build.

use std::{collections::BTreeSet, fs};

use roster_tests::cluster::repository;
use serde_json::Value;

use crate::package::{Package, TEST_DEPENDENCIES, short};

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().unwrap().iter().map(|text| text.as_str().unwrap())
}

/// The dependency as `NAME`, and its features as `NAME/FEATURE`. Those of a build script begin with `build `.
fn enabled_by(dependency: &Value) -> Vec<String> {
    let prefix = if dependency["kind"] == "build" { "build " } else { "" };
    let name = format!("{prefix}{}", dependency["name"].as_str().unwrap());
    let default = (dependency["uses_default_features"] == true).then_some("default");
    let features = texts(&dependency["features"]).chain(default).map(|feature| format!("{name}/{feature}"));
    features.chain([name.clone()]).collect()
}

/// What the packages enable in third-party crates, through the dependencies that are selected.
fn third_party(packages: &[Package], is_selected: impl Fn(&Value) -> bool) -> BTreeSet<String> {
    let dependencies = packages.iter().flat_map(Package::dependencies);
    dependencies
        .filter(|dependency| dependency["path"].is_null() && is_selected(dependency))
        .flat_map(enabled_by)
        .collect()
}

#[test]
fn the_test_dependencies_are_those_of_all_crates() {
    let (unifier, others): (Vec<_>, Vec<_>) =
        Package::all().into_iter().partition(|package| package.name == TEST_DEPENDENCIES);
    let mut for_tests = third_party(&unifier, |_| true);
    let test_features = texts(&unifier[0].metadata["features"]["tests"]);
    for_tests.extend(test_features.map(|feature| feature.trim_start_matches("dep:").to_owned()));
    let for_programs = third_party(&unifier, |dependency| dependency["optional"] == false);
    for (place, listed, used) in [
        ("as optional dependencies, or in the feature `tests`", for_tests, third_party(&others, |_| true)),
        ("as dependencies", for_programs, third_party(&others, |dependency| dependency["kind"] != "dev")),
    ] {
        let differences = Vec::from_iter(listed.symmetric_difference(&used));
        assert!(differences.is_empty(), "in tests/dependencies/Cargo.toml, add or remove {differences:?} {place}");
    }
}

#[test]
fn every_crate_with_tests_has_the_test_dependencies_only_for_them() {
    for package in Package::all() {
        let has_tests = package.metadata["targets"].as_array().unwrap().iter().any(|target| target["test"] == true);
        let uses = package.dependencies().filter(|dependency| short(&dependency["name"]) == TEST_DEPENDENCIES);
        let kinds = Vec::from_iter(uses.map(|dependency| dependency["kind"].as_str()));
        assert_eq!(kinds, Vec::from_iter(has_tests.then_some(Some("dev"))), "in {}", package.name);
    }
}

#[test]
fn the_quick_start_enables_the_features_that_tests_do() {
    let script = fs::read_to_string(repository().join("deploy/common.sh")).unwrap();
    for package in Package::all() {
        let dev_dependencies = package.dependencies().filter(|dependency| dependency["kind"] == "dev");
        for dependency in dev_dependencies.filter(|dependency| dependency["path"].is_string()) {
            for feature in texts(&dependency["features"]) {
                let feature = format!("{}/{feature}", dependency["name"].as_str().unwrap());
                assert!(script.contains(&feature), "add {feature} to TEST_FEATURES in deploy/common.sh");
            }
        }
    }
}
