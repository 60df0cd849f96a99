//! `RUN --mount=type=ssh`: a socket that forwards a step's requests to the caller's SSH agent.
//!
//! Guarantees: only signatures reach this node, never private keys. The socket exists only while its step runs.

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use roster_proto::wire::{self, build_question::Question};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    task::JoinSet,
};

use super::caller::Caller;

/// Maximum size of one message, the same as in OpenSSH's agent.
const MAX_MESSAGE_BYTES: u32 = 256 << 10;
/// Delay after a failed `accept`.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// SSH_AGENT_FAILURE of the protocol.
const FAILURE: &[u8] = &[5];

/// A forwarding socket. Dropping it stops the listener.
pub(super) struct Socket(tokio::task::JoinHandle<()>);

impl Drop for Socket {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Socket {
    pub(super) fn open(
        path: &Path,
        agent: &str,
        mode: u32,
        uid: u32,
        gid: u32,
        caller: Arc<Caller>,
    ) -> io::Result<Self> {
        let listener = UnixListener::bind(path)?;
        std::os::unix::fs::chown(path, Some(uid), Some(gid))?;
        fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
        let agent = agent.to_owned();
        Ok(Self(tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    accepted = listener.accept() => match accepted {
                        Ok((stream, _)) => {
                            let (agent, caller) = (agent.clone(), caller.clone());
                            connections.spawn(async move { serve(stream, &agent, &caller).await });
                        }
                        // Most likely too many files are open.
                        Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
                    },
                    Some(_) = connections.join_next() => {}
                }
            }
        })))
    }
}

/// Forwards requests until the program closes the connection or sends an invalid message.
async fn serve(mut stream: UnixStream, agent: &str, caller: &Caller) -> io::Result<()> {
    loop {
        let length = stream.read_u32().await?;
        if length == 0 || length > MAX_MESSAGE_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut message = vec![0; length as usize];
        stream.read_exact(&mut message).await?;
        let message = wire::SshMessage { agent: agent.to_owned(), message: message.into() };
        let answer = match caller.ask(Question::Ssh(message)).await {
            Ok(answer) if !answer.ssh.is_empty() => answer.ssh,
            _ => Bytes::from_static(FAILURE),
        };
        stream.write_u32(u32::try_from(answer.len()).unwrap_or_default()).await?;
        stream.write_all(&answer).await?;
    }
}
