//! `build`.

use std::collections::BTreeMap;

use roster_model::spec::{ExtraHost, HostAddress, KernelSettings, NetworkMode, Ulimit};

use super::in_folder;
use crate::{
    Loaded, Options,
    build_spec::{BuildSpec, Dockerfile, Named},
    problem::Diagnostics,
    read,
};

/// The service's image name and build definition.
fn built(service: &str) -> Result<(String, BuildSpec), String> {
    let options = Options { environment: [("TOKEN".to_owned(), "t".to_owned())].into(), ..Options::default() };
    let mut diagnostics = Diagnostics::default();
    let text = format!("name: shop\nservices:\n  web:\n    {service}\n");
    let read = read(in_folder("/srv/shop", &text), &options, &mut diagnostics);
    let (Loaded { stack, builds, .. }, _) = diagnostics.finish(read).map_err(|problems| problems.to_string())?;
    let image = stack.services.values().next().map(|service| service.task.image.clone()).expect("one service");
    Ok((image, builds.into_values().next().expect("it is built")))
}

fn pairs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn every_form_is_read() {
    let plain =
        BuildSpec { directory: Some("/srv/shop".into()), names: vec!["shop-web".into()], ..BuildSpec::default() };
    assert_eq!(built("build: ."), Ok(("shop-web".to_owned(), plain.clone())));
    let named = BuildSpec { directory: Some("/srv/web".into()), names: vec!["web:1".into()], ..BuildSpec::default() };
    assert_eq!(built("{build: ../web, image: 'web:1'}"), Ok(("web:1".to_owned(), named)));
    let whole = "build: {context: app, dockerfile: deploy/Dockerfile, target: prod, args: [A=1, TOKEN, NONE], \
                 labels: {a: b}, tags: ['x:1'], no_cache: true, pull: true, platforms: [linux/amd64]}";
    let expected = BuildSpec {
        directory: Some("/srv/shop/app".into()),
        dockerfile: Dockerfile::File(Some("/srv/shop/app/deploy/Dockerfile".into())),
        names: vec!["shop-web".into(), "x:1".into()],
        target: "prod".into(),
        args: pairs(&[("A", "1"), ("TOKEN", "t")]),
        labels: pairs(&[("a", "b")]),
        no_cache: true,
        pull: true,
        platform: "linux/amd64".into(),
        ..BuildSpec::default()
    };
    assert_eq!(built(whole).map(|(_, recipe)| recipe), Ok(expected));
    let git = "build: {context: 'https://example.com/shop.git#v1', dockerfile: a, ssh: [default, deploy=../key]}";
    let expected = BuildSpec {
        git: Some("https://example.com/shop.git#v1".into()),
        dockerfile: Dockerfile::File(Some("a".into())),
        names: vec!["shop-web".into()],
        ssh: vec!["default".into(), "deploy=/srv/key".into()],
        ..BuildSpec::default()
    };
    assert_eq!(built(git).map(|(_, recipe)| recipe), Ok(expected));
    let inline = built("build: {dockerfile_inline: FROM a}").map(|(_, recipe)| (recipe.directory, recipe.dockerfile));
    assert_eq!(inline, Ok((plain.directory, Dockerfile::Text("FROM a".into()))));
}

#[test]
fn steps_get_what_the_file_gives_them() {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("npmrc"), "geheim").expect("ours");
    let text = "name: shop\nservices:\n  base: {build: base}\n  cache: {image: 'redis:7'}\n  web:\n    build:\n      \
                context: .\n      additional_contexts: {base: 'service:base', cache: 'service:cache', docs: ../docs, \
                tools: 'docker-image://tools:1', lib: 'https://example.com/lib.git'}\n      \
                secrets: [npmrc, {source: token, target: key}]\n      extra_hosts: ['db=10.0.0.5']\n      network: host\n      \
                shm_size: 256m\n      ulimits: {nofile: 1024}\nsecrets:\n  npmrc: {file: ./npmrc}\n  \
                token: {environment: TOKEN}\n";
    let options = Options { environment: [("TOKEN".to_owned(), "t".to_owned())].into(), ..Options::default() };
    let mut diagnostics = Diagnostics::default();
    let read = read(in_folder(directory.path().to_str().expect("text"), text), &options, &mut diagnostics);
    let (Loaded { builds, .. }, _) = diagnostics.finish(read).expect("a good file");
    let order = crate::build_spec::in_order(&builds).expect("no circle");
    assert_eq!(order.iter().map(|name| name.as_str()).collect::<Vec<_>>(), ["base", "web"]);
    let recipe = &builds[order[1]];
    let image = |name: &str| Named::Image(name.to_owned());
    let docs = directory.path().parent().expect("one").join("docs");
    let contexts = [
        ("base", Named::Service(order[0].clone())),
        ("cache", image("redis:7")),
        ("docs", Named::Directory(docs)),
        ("lib", Named::Git("https://example.com/lib.git".to_owned())),
        ("tools", image("tools:1")),
    ];
    assert_eq!(recipe.contexts, contexts.map(|(name, context)| (name.to_owned(), context)).into());
    let secrets = [("npmrc", b"geheim".to_vec()), ("key", b"t".to_vec())];
    assert_eq!(recipe.secrets, secrets.map(|(id, secret)| (id.to_owned(), secret)).into());
    let address = HostAddress::Ip("10.0.0.5".parse().expect("an address"));
    assert_eq!(recipe.hosts, [ExtraHost { name: "db".to_owned(), address }]);
    let limit = Ulimit { soft: Some(1024), hard: Some(1024) };
    let kernel = KernelSettings {
        ulimits: [("nofile".to_owned(), limit)].into(),
        shm_size: Some(256 << 20),
        ..KernelSettings::default()
    };
    assert_eq!((&recipe.network, &recipe.kernel), (&Some(NetworkMode::Host), &kernel));
}

#[test]
fn what_cannot_be_built_is_told_with_what_to_do() {
    for (service, words) in [
        ("build: https://example.com/shop.tar.gz", "a git repository URL that ends in .git"),
        ("build: {context: ., secrets: [a]}", "is not declared"),
        ("build: {context: ., network: back}", "write `host` or `none`"),
        ("build: {context: ., additional_contexts: {a: 'service:wbe'}}", "did you mean `service:web`?"),
        ("build: {context: ., additional_contexts: {a: 'service:web'}}", "built from each other: \"web\""),
        ("build: {context: ., additional_contexts: ['a=oci-layout://x']}", "docker-image://NAME"),
        ("build: {context: ., additional_contexts: ['=a']}", "needs both a name and a location"),
        ("build: {context: ., ulimits: {nofiles: 1}}", "did you mean `nofile`?"),
        ("build: {dockerfile: a, dockerfile_inline: b}", "remove one of them"),
        ("build: {contxt: .}", "did you mean"),
        ("build: {platforms: [linux/amd64, linux/arm64]}", "building for several platforms"),
    ] {
        let problem = built(service).expect_err(service);
        assert!(problem.contains(words), "{service}: {problem}");
    }
}

#[test]
fn a_service_is_built_after_those_whose_images_it_uses() {
    let builds = |dockerfiles: [&str; 3]| {
        let services = ["a", "b", "c"].into_iter().zip(dockerfiles);
        let lines: Vec<String> = services
            .map(|(name, text)| format!("  {name}: {{image: {name}, build: {{dockerfile_inline: {text:?}}}}}\n"))
            .collect();
        let mut diagnostics = Diagnostics::default();
        let text = format!("name: shop\nservices:\n{}", lines.concat());
        let read = read(in_folder("/srv/shop", &text), &Options::default(), &mut diagnostics);
        diagnostics.finish(read).expect("a good file").0.builds
    };
    let order = |dockerfiles| {
        let builds = builds(dockerfiles);
        crate::build_spec::in_order(&builds)
            .unwrap()
            .into_iter()
            .map(roster_model::id::ServiceName::as_str)
            .collect::<String>()
    };
    assert_eq!(order(["FROM docker.io/library/b:latest", "FROM x\nCOPY --from=c / /", "FROM c"]), "cba");
    assert_eq!(order(["FROM c AS unused\nFROM b:1", "FROM x", "FROM x"]), "abc");
    assert_eq!(order(["FROM b", "FROM a", "FROM x"]), "bca", "a cycle is no error");
    let with_stage = builds(["FROM b AS b\nRUN true", "FROM x", "FROM x"]).into_values().next().unwrap();
    assert!(with_stage.contexts.is_empty() && with_stage.bases.len() == 1);
}
