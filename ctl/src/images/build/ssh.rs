//! `--ssh`: forwards the user's SSH agents, from which build steps can request signatures.
//!
//! Guarantees: private keys never leave this machine; steps can only list keys and request signatures. A key given as a
//! file is loaded into a dedicated agent, which exits with rctl, however rctl exits.

use std::{
    collections::BTreeMap,
    env, fs,
    io::{self, BufRead, BufReader},
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use roster_ctl_common::error::Error;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};

/// Message types of the SSH agent protocol (draft-miller-ssh-agent, 5.1).
const FAILURE: u8 = 5;
const REQUEST_IDENTITIES: u8 = 11;
const SIGN_REQUEST: u8 = 13;
/// Maximum size of a response; OpenSSH has the same limit.
const MAX_RESPONSE_BYTES: u32 = 256 << 10;
/// Shell script that keeps the keys loaded until its stdin is closed.
const AGENT_SCRIPT: &str = "ssh-add -q -- \"$@\" && echo ready && cat > /dev/null; ssh-agent -k > /dev/null";

/// SSH agents, by the ids that the Dockerfile uses.
#[derive(Debug, Default)]
pub(super) struct Agents {
    sockets: BTreeMap<String, PathBuf>,
    own: Vec<PrivateAgent>,
}

/// An agent that rctl started for key files.
#[derive(Debug)]
struct PrivateAgent {
    child: Child,
    _dir: TempDir,
}

impl Drop for PrivateAgent {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        // The child has already exited, or exits now that its stdin is closed.
        _ = self.child.wait();
    }
}

impl Agents {
    /// Each entry is `default`, `ID`, `ID=SOCKET` or `ID=KEY[,KEY]`.
    pub(super) fn open(wanted: &[String]) -> Result<Self, Error> {
        let mut agents = Self::default();
        for text in wanted {
            let (id, places) = text.split_once('=').unwrap_or((text, ""));
            if id.is_empty() {
                return Err(Error::Usage(format!("--ssh {text:?}: write default, ID=SOCKET or ID=KEY")));
            }
            let places: Vec<PathBuf> = places.split(',').filter(|place| !place.is_empty()).map(PathBuf::from).collect();
            let socket = match &places[..] {
                [] => env::var_os("SSH_AUTH_SOCK").filter(|socket| !socket.is_empty()).map(PathBuf::from).ok_or_else(
                    || {
                        Error::Usage(format!(
                            "--ssh {text}: no SSH agent is running (SSH_AUTH_SOCK); specify a key: {id}=KEY"
                        ))
                    },
                )?,
                [one] if is_socket(one)? => one.clone(),
                keys => agents.keep(keys)?,
            };
            agents.sockets.insert(id.to_owned(), socket);
        }
        Ok(agents)
    }

    pub(super) fn ids(&self) -> Vec<String> {
        self.sockets.keys().cloned().collect()
    }

    pub(super) fn socket(&self, id: &str) -> Option<PathBuf> {
        self.sockets.get(id).cloned()
    }

    fn keep(&mut self, keys: &[PathBuf]) -> Result<PathBuf, Error> {
        let cannot = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => Error::Refused(
                "ssh-agent is needed for key files but is not installed: install OpenSSH, or specify an agent socket"
                    .into(),
            ),
            _ => Error::io("cannot start an SSH agent", error),
        };
        let dir = TempDir::with_prefix("rctl-ssh-").map_err(cannot)?;
        let socket = dir.path().join("agent");
        let child = Command::new("ssh-agent")
            .arg("-a")
            .arg(&socket)
            .args(["sh", "-c", AGENT_SCRIPT, "sh"])
            .args(keys)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut own = PrivateAgent { child: child.map_err(cannot)?, _dir: dir };
        let mut output = String::new();
        if let Some(out) = own.child.stdout.take() {
            BufReader::new(out).read_line(&mut output).map_err(cannot)?;
        }
        self.own.push(own);
        match output.trim() {
            "ready" => Ok(socket),
            _ => Err(Error::Refused("ssh-add rejected the key; see its error above".to_owned())),
        }
    }
}

fn is_socket(path: &Path) -> Result<bool, Error> {
    let metadata =
        fs::metadata(path).map_err(|error| Error::io(format!("cannot use {} for --ssh", path.display()), error));
    Ok(metadata?.file_type().is_socket())
}

/// Sends a message to an agent and returns its response.
pub(super) async fn ask(socket: &Path, message: &[u8]) -> io::Result<Vec<u8>> {
    if !matches!(message.first(), Some(&(REQUEST_IDENTITIES | SIGN_REQUEST))) {
        return Ok(vec![FAILURE]);
    }
    let mut stream = UnixStream::connect(socket).await?;
    stream.write_u32(u32::try_from(message.len()).map_err(io::Error::other)?).await?;
    stream.write_all(message).await?;
    let length = stream.read_u32().await?;
    if length > MAX_RESPONSE_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut answer = vec![0; length as usize];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the real OpenSSH programs.
    #[tokio::test]
    async fn a_key_can_be_listed_but_not_removed() {
        if roster_util::testing::skip_without(&["ssh-keygen", "ssh-agent"]) {
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let key = directory.path().join("key");
        let made = Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key).status().unwrap();
        assert!(made.success());
        let agents = Agents::open(&[format!("deploy={}", key.display())]).unwrap();
        assert_eq!(agents.ids(), ["deploy"]);
        let socket = agents.socket("deploy").unwrap();
        let listed = ask(&socket, &[REQUEST_IDENTITIES]).await.unwrap();
        assert_eq!((listed[0], listed[1..5].to_vec()), (12, vec![0, 0, 0, 1]), "one key");
        // SSH_AGENTC_REMOVE_ALL_IDENTITIES
        assert_eq!(ask(&socket, &[19]).await.unwrap(), [FAILURE]);
        assert_eq!(ask(&socket, &[REQUEST_IDENTITIES]).await.unwrap(), listed);
        drop(agents);
        assert!(ask(&socket, &[REQUEST_IDENTITIES]).await.is_err(), "it ended");
    }

    #[test]
    fn invalid_ssh_options_are_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let text = directory.path().join("text");
        fs::write(&text, "no key").unwrap();
        for wrong in ["=x".to_owned(), "a=/none/there".to_owned(), format!("a={}", text.display())] {
            assert!(Agents::open(std::slice::from_ref(&wrong)).is_err(), "{wrong}");
        }
    }
}
