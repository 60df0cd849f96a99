//! `build`: an image from a Dockerfile.

use std::{collections::BTreeMap, env, fs, path::Path};

use roster_client::{ConnectOptions, owners};
use roster_compose::build_spec::{self, BuildSpec, Dockerfile, Named};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice,
    output::{warn_of, write_out},
    project, screen,
};
use roster_model::spec::{ExtraHost, KernelSettings, NetworkMode, Ulimit, naming, rules};

use crate::{
    cli::{Build, StepNetwork},
    images::{
        build::{self, Screen, input},
        distribution::report_distribution,
        image_transfer,
        registry::GivenLogins,
    },
    project::{
        ownership,
        service_builds::{Choices, build_services},
        sources::Sources,
    },
    render::list::short,
};

/// The controller's limit for all secrets of a build together.
const MAX_SECRET_BYTES: usize = 1 << 20;

/// Whether the options describe a build, which the Compose file does for a service.
fn needs_directory(args: &Build) -> bool {
    !args.tags.is_empty()
        || args.file.is_some()
        || args.target.is_some()
        || !args.labels.is_empty()
        || !args.secrets.is_empty()
        || !args.ssh.is_empty()
        || args.platform.is_some()
        || !args.contexts.is_empty()
        || !args.hosts.is_empty()
        || !args.ulimits.is_empty()
        || args.network.is_some()
        || args.shm_size.is_some()
        || args.iidfile.is_some()
}

/// Whether the argument names a service of the project. A directory of the same name takes precedence
/// only in a script that reads the image's ID, because nothing else can use an image without a name.
fn is_service(args: &Build, directory: &Path) -> bool {
    let name = directory.to_string_lossy();
    if needs_directory(args) || !project::current_if_readable().is_some_and(|project| project.has_service(&name)) {
        return false;
    }
    let reads_id = args.quiet && screen::width().is_none() && !project::is_selected();
    let is_directory = reads_id && directory.join("Dockerfile").is_file();
    if is_directory {
        notice::note(&format!("this builds the directory {name}; `rctl apply {name}` builds and deploys the service"));
    }
    !is_directory
}

/// Builds these services of the project, or all of them.
async fn of_file(args: &Build, names: &[String], connect_options: &ConnectOptions) -> Result<Outcome, Error> {
    if needs_directory(args) {
        return Err(Error::Usage("specify the build context directory, such as . for the current one".to_owned()));
    }
    if names.is_empty() && Path::new("Dockerfile").is_file() && !roster_compose::is_here() && !project::is_selected() {
        return Err(Error::Usage("there is no Compose file here: `rctl build .` builds the Dockerfile".to_owned()));
    }
    let mut sources = Sources::load(&[], project::compose_options(), names)?;
    sources.drop_unselected();
    let mut loaded = sources.loaded;
    // As in Compose, this is no error: a script may build before every start.
    if loaded.builds.is_empty() {
        notice::note(
            "there is nothing to build, because no such service has `build`; `rctl build ./DIR` builds a directory",
        );
    }
    let choices = Choices {
        node: args.node.clone().unwrap_or_default(),
        args: variables("--build-arg", &args.args)?,
        no_cache: args.no_cache,
        pull: args.pull,
        unnamed: false,
        hides_cached: false,
    };
    build_services(&mut loaded.stack, &loaded.builds, &choices, args.quiet, connect_options).await?;
    for (service, recipe) in &loaded.builds {
        if let Some(spec) = loaded.stack.services.get(service) {
            write_out(&format!("built {}\n", spec.task.image))?;
        }
        // Without `image`, the service has no name that can be pushed.
        let own = loaded.default_image(service);
        for name in recipe.names.iter().filter(|name| args.push && **name != own) {
            write_out(&image_transfer::send(name.clone(), args.node.clone(), connect_options).await?)?;
        }
    }
    Ok(Outcome::Done)
}

pub(crate) async fn run(args: Build, connect_options: &ConnectOptions) -> Result<Outcome, Error> {
    let Some(directory) = &args.folder else { return of_file(&args, &[], connect_options).await };
    if !args.services.is_empty() || is_service(&args, directory) {
        let names = [&[directory.display().to_string()], &args.services[..]].concat();
        return of_file(&args, &names, connect_options).await;
    }
    let recipe = recipe(&args, directory)?;
    if args.push && recipe.names.is_empty() {
        return Err(Error::Usage("--push needs a name: set one with --tag".to_owned()));
    }
    // Report errors in the Dockerfile without a controller.
    build::check(&recipe)?;
    let project = match (recipe.names.first(), &recipe.directory) {
        (Some(name), _) => untagged(name).to_owned(),
        (None, Some(directory)) => directory.display().to_string(),
        (None, None) => recipe.git.clone().unwrap_or_default(),
    };
    let transport = roster_client::connected(connect_options).await?;
    let mut control = roster_client::control_over(transport.clone());
    ownership::confirm_new_tags(&control, owners::by_images(recipe.names.clone()), connect_options).await?;
    let mut builds = roster_client::builds_over(transport);
    let node = args.node.as_deref().unwrap_or_default();
    let built = build::build(
        &mut builds,
        &recipe,
        node,
        build::Project::Image(&project),
        &GivenLogins::default(),
        &mut Screen::new(args.quiet),
    )
    .await?;
    if let Some(file) = &args.iidfile {
        fs::write(file, &built.image).map_err(|error| Error::io(format!("cannot write {}", file.display()), error))?;
    }
    if args.quiet {
        write_out(&format!("{}\n", built.image))?;
    } else {
        let nodes: Vec<&str> = built.on.iter().map(|image| image.node.as_str()).collect();
        let name = if recipe.names.is_empty() { built.image.clone() } else { recipe.names.join(", ") };
        write_out(&format!("built {name} ({}) on {}\n", short(&built.image), nodes.join(", ")))?;
    }
    match args.quiet || recipe.names.is_empty() {
        true => warn_of(&built.problems),
        false => report_distribution(&built.on, &built.problems, &mut control).await?,
    }
    for name in recipe.names.iter().filter(|_| args.push) {
        let pushed = image_transfer::send(name.clone(), args.node.clone(), connect_options).await?;
        if !args.quiet {
            write_out(&pushed)?;
        }
    }
    Ok(Outcome::Done)
}

/// Strips the tag, because all tags of an image belong to the same project.
fn untagged(name: &str) -> &str {
    match name.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => name,
        _ => name,
    }
}

fn recipe(args: &Build, directory: &Path) -> Result<BuildSpec, Error> {
    let address = directory.to_string_lossy();
    let git = build_spec::repository(&address, directory).map_err(Error::Usage)?;
    let (directory, dockerfile) = match (directory == Path::new("-"), &args.file) {
        (_, file) if git.is_some() => (None, Dockerfile::File(file.clone())),
        (true, _) => (None, given_dockerfile()?),
        (false, file) => {
            let directory = fs::canonicalize(directory);
            let directory = directory.map_err(|error| Error::io(format!("cannot build from {address}"), error))?;
            let is_given = file.as_deref() == Some(Path::new("-"));
            (Some(directory), if is_given { given_dockerfile()? } else { Dockerfile::File(file.clone()) })
        }
    };
    Ok(BuildSpec {
        directory,
        git,
        dockerfile,
        names: args.tags.clone(),
        target: args.target.clone().unwrap_or_default(),
        args: variables("--build-arg", &args.args)?,
        labels: variables("--label", &args.labels)?,
        no_cache: args.no_cache,
        no_cache_filter: Vec::new(),
        bases: Default::default(),
        pull: args.pull,
        platform: args.platform.clone().unwrap_or_default(),
        secrets: args.secrets.iter().map(|secret| self::secret(secret)).collect::<Result<_, _>>()?,
        ssh: args.ssh.clone(),
        contexts: args.contexts.iter().map(|context| self::context(context)).collect::<Result<_, _>>()?,
        network: args.network.map(|network| match network {
            StepNetwork::Default => NetworkMode::Bridge,
            StepNetwork::Host => NetworkMode::Host,
            StepNetwork::None => NetworkMode::None,
        }),
        hosts: args.hosts.iter().map(|host| extra_host(host)).collect::<Result<_, _>>()?,
        kernel: KernelSettings {
            ulimits: args.ulimits.iter().map(|limit| ulimit(limit)).collect::<Result<_, _>>()?,
            shm_size: args.shm_size,
            ..KernelSettings::default()
        },
    })
}

/// Reads the Dockerfile from standard input.
fn given_dockerfile() -> Result<Dockerfile, Error> {
    let read = input::read_limited(std::io::stdin(), roster_dockerfile::MAX_BYTES);
    let text = read.map_err(|error| Error::io("cannot read the Dockerfile from standard input", error))?;
    if text.contains(&0) {
        return Err(Error::Refused(
            "standard input is not a Dockerfile: if it is an archive, extract it and specify the directory".to_owned(),
        ));
    }
    build::text_of(Path::new("standard input"), text).map(Dockerfile::Text)
}

fn context(text: &str) -> Result<(String, Named), Error> {
    let (name, place) = text
        .split_once('=')
        .filter(|(name, place)| !name.is_empty() && !place.is_empty())
        .ok_or_else(|| Error::Usage(format!("--build-context {text:?}: write NAME=DIR")))?;
    match Named::read(place).map_err(Error::Usage)? {
        Named::Directory(directory) => {
            let found = fs::canonicalize(directory);
            let found = found.map_err(|error| Error::io(format!("cannot build from {place}"), error))?;
            Ok((name.to_owned(), Named::Directory(found)))
        }
        other => Ok((name.to_owned(), other)),
    }
}

fn extra_host(text: &str) -> Result<ExtraHost, Error> {
    let usage = || Error::Usage(format!("--add-host {text:?}: write NAME:ADDRESS, such as db:10.0.0.5"));
    let (name, address) = text.split_once('=').or_else(|| text.split_once(':')).ok_or_else(usage)?;
    naming::host_name(name).map_err(|_| usage())?;
    let address = roster_compose::host_address(address).ok_or_else(usage)?;
    Ok(ExtraHost { name: name.to_owned(), address })
}

fn ulimit(text: &str) -> Result<(String, Ulimit), Error> {
    let usage = || Error::Usage(format!("--ulimit {text:?}: write NAME=SOFT:HARD, such as nofile=1024:4096"));
    let limit = |text: &str| match text {
        "-1" | "unlimited" => Ok(None),
        number => number.parse().map(Some).map_err(|_| usage()),
    };
    let (name, limits) = text.split_once('=').ok_or_else(usage)?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    let limit = Ulimit { soft: limit(soft)?, hard: limit(hard)? };
    rules::ulimit(name, limit)
        .map_err(|unfit| Error::Usage(format!("--ulimit {text:?}: {}: {}", unfit.what, unfit.help)))?;
    Ok((name.to_owned(), limit))
}

/// A name without a value takes it from the environment, and is omitted if it is unset there.
fn variables(flag: &str, given: &[String]) -> Result<BTreeMap<String, String>, Error> {
    let mut found = BTreeMap::new();
    for variable in given {
        let (name, value) = match variable.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (variable.as_str(), env::var(variable).ok()),
        };
        if name.is_empty() {
            return Err(Error::Usage(format!("{flag} {variable:?} is not NAME=VALUE")));
        }
        found.extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(found)
}

fn secret(text: &str) -> Result<(String, Vec<u8>), Error> {
    let usage = || Error::Usage(format!("--secret {text:?}: write id=ID,src=FILE or id=ID,env=VARIABLE"));
    let (mut id, mut file, mut variable, mut is_variable) = (None, None, None, false);
    for field in text.split(',') {
        match field.split_once('=').ok_or_else(usage)? {
            ("id", value) => id = Some(value),
            ("src" | "source", value) => file = Some(value),
            ("env", value) => variable = Some(value),
            ("type", kind @ ("file" | "env")) => is_variable = kind == "env",
            _ => return Err(usage()),
        }
    }
    let id = id.ok_or_else(usage)?;
    if is_variable && variable.is_none() {
        variable = file.take();
    }
    let read = |file: &str| {
        input::read_file(Path::new(file), MAX_SECRET_BYTES)
            .map_err(|error| Error::io(format!("cannot read the secret {id} from {file}"), error))
    };
    let secret = match (file, variable) {
        (Some(file), None) => read(file)?,
        (None, Some(name)) => {
            let none = |_| Error::Usage(format!("--secret {text:?}: there is no variable {name}"));
            env::var(name).map_err(none)?.into_bytes()
        }
        // Like Docker: use the environment variable of that name, or else the file.
        (None, None) => env::var(id).map(String::into_bytes).or_else(|_| read(id))?,
        (Some(_), Some(_)) => return Err(usage()),
    };
    Ok((id.to_owned(), secret))
}

#[cfg(test)]
mod tests {
    use roster_model::spec::HostAddress;

    use super::*;

    #[test]
    fn variables_and_secrets_are_read_as_docker_reads_them() {
        let given = ["A=1".to_owned(), "B=x=y".to_owned(), "SURELY_NOT_SET_HERE".to_owned()];
        let expected = [("A".to_owned(), "1".to_owned()), ("B".to_owned(), "x=y".to_owned())];
        assert_eq!(variables("--build-arg", &given).unwrap(), expected.into());
        assert!(variables("--label", &["=1".to_owned()]).is_err());
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "key").unwrap();
        assert_eq!(secret(&format!("id=a,src={}", file.path().display())).unwrap(), ("a".to_owned(), b"key".to_vec()));
        assert_eq!(secret(&format!("id={}", file.path().display())).unwrap().1, b"key");
        assert_eq!(secret("type=env,id=a,src=PATH").unwrap(), secret("id=a,env=PATH").unwrap());
        for wrong in ["", "a", "src=/dev/null", "id=a,x=b", "id=SURELY_NOT_SET_HERE", "id=a,src=/none/there"] {
            assert!(secret(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn hosts_ulimits_and_contexts_are_parsed_as_in_docker() {
        let host = |text: &str| extra_host(text).map(|host| (host.name, host.address));
        assert_eq!(host("db:10.0.0.5").unwrap(), ("db".to_owned(), HostAddress::Ip("10.0.0.5".parse().unwrap())));
        assert_eq!(host("six=[::1]").unwrap(), ("six".to_owned(), HostAddress::Ip("::1".parse().unwrap())));
        assert_eq!(host("me:host-gateway").unwrap(), ("me".to_owned(), HostAddress::Gateway));
        assert!(["", "db", "db:", "db:x", "a b:1.1.1.1"].iter().all(|wrong| host(wrong).is_err()));
        let both = |soft, hard| Ulimit { soft, hard };
        assert_eq!(ulimit("nofile=1024:4096").unwrap(), ("nofile".to_owned(), both(Some(1024), Some(4096))));
        assert_eq!(ulimit("core=-1").unwrap(), ("core".to_owned(), both(None, None)));
        assert!(["", "nofile", "nofile=x", "nofile=2:1", "files=1"].iter().all(|wrong| ulimit(wrong).is_err()));
        assert_eq!(context("a=docker-image://b:1").unwrap(), ("a".to_owned(), Named::Image("b:1".to_owned())));
        assert!(["", "a", "=.", "a=", "a=/none/there", "a=https://x/y"].iter().all(|wrong| context(wrong).is_err()));
    }

    #[test]
    fn a_project_is_known_by_its_name_without_the_tag() {
        assert_eq!(untagged("127.0.0.1:5000/shop:1.4"), "127.0.0.1:5000/shop");
        assert_eq!(untagged("127.0.0.1:5000/shop"), "127.0.0.1:5000/shop");
    }
}
