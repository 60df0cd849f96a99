//! Copies a container's lines to the host's journal, with systemd's native protocol: one datagram of `FIELD=value`
//! lines for each entry.
//!
//! A slow journal slows the container down, but only by [`MAX_WAIT`] per read, because the shim must also enforce
//! leases. Lines are then dropped until the journal accepts one again, and their number is logged there.

use std::{
    io,
    os::unix::net::UnixDatagram,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use roster_model::{assignment::Assignment, report::LogStream};

use crate::log_format::Entry;

pub const SOCKET: &str = "/run/systemd/journal/socket";

const MAX_WAIT: Duration = Duration::from_millis(200);

/// The fields that identify the container in each entry. Names cannot contain a newline.
pub fn fields(assignment: &Assignment) -> String {
    let Assignment { task, service, slot, .. } = assignment;
    let (stack, name) = (&service.stack, &service.name);
    if let Some(container) = &assignment.container {
        // A plain container's service is named after its short ID.
        return format!("SYSLOG_IDENTIFIER={container}\nCONTAINER_NAME={container}\nCONTAINER_ID={name}\n");
    }
    format!(
        "SYSLOG_IDENTIFIER={service}.{slot}\nCONTAINER_NAME={service}.{slot}\nCONTAINER_ID={task}\n\
         ROSTER_STACK={stack}\nROSTER_SERVICE={name}\nROSTER_REPLICA={slot}\n"
    )
}

#[derive(Debug)]
pub(crate) struct Journal {
    /// Not connected, so that it works across restarts of the journal.
    socket: UnixDatagram,
    path: PathBuf,
    fields: String,
    /// When the wait for the current output ends.
    deadline: Instant,
    lost: u64,
}

impl Journal {
    pub(crate) fn new(path: &Path, fields: &str) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket, path: path.to_owned(), fields: fields.to_owned(), deadline: Instant::now(), lost: 0 })
    }

    /// Call this for each read of the container's output.
    pub(crate) fn renew_deadline(&mut self) {
        if self.lost == 0 {
            self.deadline = Instant::now() + MAX_WAIT;
        }
    }

    /// Logs the number of lost lines, if there are any and the journal accepts it.
    pub(crate) fn note_loss(&mut self) {
        if self.lost > 0 {
            let note = format!("[roster: the journal did not accept some lines; number lost: {}]", self.lost);
            if self.send(Entry { nanos: 0, stream: LogStream::Stderr, partial: false, line: note.as_bytes() }).is_ok() {
                self.lost = 0;
            }
        }
    }

    pub(crate) fn write(&mut self, entry: Entry<'_>) {
        self.note_loss();
        if self.lost > 0 || self.send(entry).is_err() {
            self.lost += 1;
        }
    }

    fn send(&self, entry: Entry<'_>) -> io::Result<()> {
        // The priorities and the field for partial lines are those of Docker's driver.
        let priority: &[u8] = if entry.stream == LogStream::Stderr { b"PRIORITY=3\n" } else { b"PRIORITY=6\n" };
        let partial: &[u8] = if entry.partial { b"CONTAINER_PARTIAL_MESSAGE=true\n" } else { b"" };
        // An entry has no newline, so it cannot add a field.
        let datagram = [self.fields.as_bytes(), priority, partial, b"MESSAGE=", entry.line, b"\n"].concat();
        let left = self.deadline.saturating_duration_since(Instant::now());
        match self.socket.send_to(&datagram, &self.path) {
            // poll(2) cannot wait for the queue of a socket that this one is not connected to.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && !left.is_zero() => {
                self.socket.set_write_timeout(Some(left))?;
                self.socket.set_nonblocking(false)?;
                let sent = self.socket.send_to(&datagram, &self.path);
                self.socket.set_nonblocking(true).and(sent.map(drop))
            }
            sent => sent.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(journal: &mut Journal, line: &str) {
        journal.renew_deadline();
        journal.write(Entry { nanos: 1, stream: LogStream::Stdout, partial: false, line: line.as_bytes() });
    }

    fn received(socket: &UnixDatagram) -> Vec<String> {
        socket.set_nonblocking(true).unwrap();
        let mut buffer = [0; 1024];
        let next = || socket.recv(&mut buffer).ok().map(|length| String::from_utf8_lossy(&buffer[..length]).into());
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn lines_that_a_stalled_or_absent_journal_misses_are_counted_there() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let mut journal = Journal::new(&path, "A=b\n").unwrap();
        write(&mut journal, "before the journal starts");
        let socket = UnixDatagram::bind(&path).unwrap();
        write(&mut journal, "one");
        let note = |count| {
            format!("A=b\nPRIORITY=3\nMESSAGE=[roster: the journal did not accept some lines; number lost: {count}]\n")
        };
        assert_eq!(received(&socket), [note(1), "A=b\nPRIORITY=6\nMESSAGE=one\n".to_owned()]);

        (0..5_000).for_each(|_| write(&mut journal, "flood"));
        let accepted = received(&socket).len();
        journal.note_loss();
        assert_eq!(received(&socket)[0], note(5_000 - accepted));
    }
}
