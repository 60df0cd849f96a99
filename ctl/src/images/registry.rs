//! Registry credentials in `~/.docker/config.json` or a credential helper, shared with Docker.
//!
//! Guarantees: the file's other content is preserved; only its owner can read it; a password is never passed as a
//! command line argument.

use std::{
    collections::BTreeMap,
    env, fs,
    io::{self, Write},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use roster_client::Notice;
use roster_ctl_common::{error::Error, notice};
use roster_model::image::{DEFAULT_REGISTRY, ImageName};
use roster_proto::wire::RegistryLogin;
use roster_util::atomic::{self, Durability};
use serde_json::{Map, Value, json};

/// Docker Hub's key in that file.
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";
/// The user name that marks the secret as an identity token.
const TOKEN_USER: &str = "<token>";

/// Docker's configuration file and its content.
#[derive(Debug)]
pub(crate) struct Logins {
    path: PathBuf,
    config: Map<String, Value>,
}

/// The stored credentials for the image's registry, if any. A failure is only a warning, because most images need none.
pub(crate) fn for_image(reference: &str) -> Option<RegistryLogin> {
    find_login(reference).unwrap_or_else(|error| {
        notice::print(Notice::Image(format!("continuing without a login for {reference}: {error}")));
        None
    })
}

/// Like [`for_image`], but leaves a failure to the caller.
pub(crate) fn find_login(reference: &str) -> roster_client::images::LoginResult {
    Ok(Logins::read()?.find(ImageName::split(reference).registry())?)
}

/// Credentials that a client of the Docker API has sent, under the keys of its own configuration file.
#[derive(Clone, Debug, Default)]
pub struct GivenLogins(pub BTreeMap<String, RegistryLogin>);

impl GivenLogins {
    /// The given credentials for the image's registry, or else the stored ones.
    pub(crate) fn for_image(&self, reference: &str) -> Result<Option<RegistryLogin>, Error> {
        let given = self.0.iter().find(|(name, _)| key(host(name)) == key(ImageName::split(reference).registry()));
        given.map_or_else(
            || Logins::read()?.find(ImageName::split(reference).registry()),
            |(_, login)| Ok(Some(login.clone())),
        )
    }
}

/// The path of Docker's configuration file.
pub(crate) fn config_path() -> PathBuf {
    let directory = env::var_os("DOCKER_CONFIG").map(PathBuf::from);
    directory.or_else(|| Some(Path::new(&env::var_os("HOME")?).join(".docker"))).unwrap_or_default().join("config.json")
}

fn key(registry: &str) -> &str {
    if matches!(registry, DEFAULT_REGISTRY | "index.docker.io" | "registry-1.docker.io") {
        DOCKER_HUB_KEY
    } else {
        registry
    }
}

/// The host in a key of `auths`, which some programs write with a scheme or a path.
fn host(key: &str) -> &str {
    let key = key.strip_prefix("https://").or_else(|| key.strip_prefix("http://")).unwrap_or(key);
    key.split('/').next().unwrap_or_default()
}

impl Logins {
    pub(crate) fn read() -> Result<Self, Error> {
        Self::at(config_path())
    }

    fn at(path: PathBuf) -> Result<Self, Error> {
        let config = match fs::read(&path) {
            Ok(bytes) if bytes.trim_ascii().is_empty() => Map::new(),
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map_err(|error| Error::Refused(format!("{} cannot be read: {error}", path.display())))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Map::new(),
            Err(error) => return Err(Error::io(format!("cannot read {}", path.display()), error)),
        };
        Ok(Self { path, config })
    }

    /// Ignores incomplete credentials, because some credential helpers return empty fields when they have no login.
    pub(crate) fn find(&self, registry: &str) -> Result<Option<RegistryLogin>, Error> {
        let is_complete = |login: &RegistryLogin| {
            !login.identity_token.is_empty() || (!login.user.is_empty() && !login.password.is_empty())
        };
        Ok(self.stored(registry)?.filter(is_complete))
    }

    fn stored(&self, registry: &str) -> Result<Option<RegistryLogin>, Error> {
        let key = key(registry);
        if let Some(helper) = self.helper(key) {
            let answer = call(&helper, "get", key.as_bytes())
                .map_err(|error| Error::Refused(format!("{error}; it is configured in {}", self.path.display())))?;
            let Some(answer) = answer else { return Ok(None) };
            let text = |name: &str| answer.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
            let (user, secret) = (text("Username"), text("Secret"));
            return Ok(Some(match user == TOKEN_USER {
                true => RegistryLogin { identity_token: secret, ..Default::default() },
                false => RegistryLogin { user, password: secret, ..Default::default() },
            }));
        }
        let Some(known) = self.entry(key) else { return Ok(None) };
        let text = |name: &str| known.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
        let decoded = STANDARD.decode(text("auth")).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let (user, password) = decoded
            .as_deref()
            .and_then(|pair| pair.split_once(':'))
            .map_or_else(|| (text("username"), text("password")), |(user, password)| (user.into(), password.into()));
        Ok(Some(RegistryLogin { user, password, identity_token: text("identitytoken") }))
    }

    /// Stores the credentials, and returns the file or helper that holds them.
    pub(crate) fn keep(mut self, registry: &str, credentials: &RegistryLogin) -> Result<String, Error> {
        let key = key(registry);
        if let Some(helper) = self.helper(key) {
            let login = json!({ "ServerURL": key, "Username": credentials.user, "Secret": credentials.password });
            call(&helper, "store", login.to_string().as_bytes())?;
            return Ok(helper);
        }
        let auth = STANDARD.encode(format!("{}:{}", credentials.user, credentials.password));
        self.auths().insert(key.to_owned(), json!({ "auth": auth }));
        self.write()?;
        Ok(self.path.display().to_string())
    }

    /// Removes the credentials. Returns false if there were none.
    pub(crate) fn forget(mut self, registry: &str) -> Result<bool, Error> {
        let key = key(registry);
        if let Some(helper) = self.helper(key) {
            let known = self.find(registry)?.is_some();
            if known {
                call(&helper, "erase", key.as_bytes())?;
            }
            return Ok(known);
        }
        let known = self.entry(key).is_some();
        self.auths().retain(|name, _| host(name) != host(key));
        if known {
            self.write()?;
        }
        Ok(known)
    }

    fn auths(&mut self) -> &mut Map<String, Value> {
        let auths = self.config.entry("auths").or_insert_with(|| json!({}));
        if !auths.is_object() {
            *auths = json!({});
        }
        auths.as_object_mut().expect("it was just made one")
    }

    /// The registry's entry in `auths`.
    fn entry(&self, key: &str) -> Option<&Value> {
        let auths = self.config.get("auths")?.as_object()?;
        auths.get(key).or_else(|| auths.iter().find(|(name, _)| host(name) == host(key)).map(|(_, value)| value))
    }

    /// The credential helper for the registry, if one is configured.
    fn helper(&self, key: &str) -> Option<String> {
        let own = self.config.get("credHelpers").and_then(|helpers| helpers.get(key));
        let name = own.or_else(|| self.config.get("credsStore"))?.as_str().filter(|name| !name.is_empty())?;
        Some(format!("docker-credential-{name}"))
    }

    fn write(&self) -> Result<(), Error> {
        let cannot = |error| Error::io(format!("cannot write {}", self.path.display()), error);
        if let Some(directory) = self.path.parent() {
            fs::create_dir_all(directory).map_err(cannot)?;
        }
        let text = serde_json::to_string_pretty(&self.config).expect("it was JSON");
        atomic::write(&self.path, text.as_bytes(), 0o600, Durability::PowerCut).map_err(cannot)
    }
}

/// Runs a credential helper. `None`: it has no credentials for that registry.
fn call(helper: &str, action: &str, input: &[u8]) -> Result<Option<Value>, Error> {
    let cannot = |error| Error::io(format!("cannot run the credential helper {helper}"), error);
    let mut child = Command::new(helper)
        .arg(action)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::inherit())
        .spawn()
        .map_err(cannot)?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input).map_err(cannot)?;
    }
    let output = child.wait_with_output().map_err(cannot)?;
    let message = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        if message.contains("not found") {
            return Ok(None);
        }
        return Err(Error::Refused(format!("{helper} {action}: {}", message.trim())));
    }
    Ok(Some(serde_json::from_str(&message).unwrap_or(Value::Null)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(user: &str, password: &str) -> RegistryLogin {
        RegistryLogin { user: user.into(), password: password.into(), identity_token: String::new() }
    }

    #[test]
    fn a_given_login_applies_to_its_registry() {
        let given = [(DOCKER_HUB_KEY, "ann"), ("https://ghcr.io", "ben"), ("127.0.0.1:5000", "cy")];
        let logins = GivenLogins(given.map(|(key, user)| (key.to_owned(), login(user, "x"))).into());
        for (image, user) in [("team/shop", "ann"), ("ghcr.io/team/shop", "ben"), ("127.0.0.1:5000/shop:1", "cy")] {
            assert_eq!(logins.for_image(image).unwrap(), Some(login(user, "x")));
        }
    }

    #[test]
    fn a_login_is_kept_as_docker_keeps_it_and_the_rest_stays() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new/config.json");
        let logins = || Logins::at(path.clone()).unwrap();
        assert_eq!(logins().find("ghcr.io").unwrap(), None);
        logins().keep("ghcr.io", &login("ann", "a:b")).unwrap();
        logins().keep("docker.io", &login("ben", "c")).unwrap();
        assert_eq!(logins().find("ghcr.io").unwrap(), Some(login("ann", "a:b")));
        assert_eq!(logins().find("docker.io").unwrap(), Some(login("ben", "c")));
        let mode = std::os::unix::fs::PermissionsExt::mode(&fs::metadata(&path).unwrap().permissions());
        assert_eq!(mode & 0o777, 0o600);
        let mut config: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        assert_eq!(config["auths"][DOCKER_HUB_KEY]["auth"], "YmVuOmM=");
        config["detachKeys"] = json!("ctrl-e");
        fs::write(&path, config.to_string()).unwrap();
        assert!(logins().forget("ghcr.io").unwrap() && !logins().forget("ghcr.io").unwrap());
        assert_eq!(logins().config["detachKeys"], "ctrl-e");
        assert_eq!(logins().find("ghcr.io").unwrap(), None);
    }

    #[test]
    fn logout_removes_every_spelling_of_the_registry() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.json");
        let auth = json!({ "auth": "YmVuOmM=" });
        let auths = json!({ "https://ghcr.io/v2/": auth, "ghcr.io": auth, "quay.io": auth });
        fs::write(&path, json!({ "auths": auths }).to_string()).unwrap();
        assert!(Logins::at(path.clone()).unwrap().forget("ghcr.io").unwrap());
        assert_eq!(Logins::at(path).unwrap().config["auths"], json!({ "quay.io": auth }));
    }

    #[test]
    fn a_malformed_file_is_reported_and_not_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.json");
        fs::write(&path, "{").unwrap();
        assert!(Logins::at(path).unwrap_err().to_string().contains("config.json cannot be read"));
    }
}
