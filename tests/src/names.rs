//! DNS queries as containers make them.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, UdpSocket},
    time::Duration,
};

use crate::netns::Netns;

/// How long a resolver waits before it retries.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A socket from inside a container to its DNS server.
#[derive(Debug)]
pub struct DnsClient(UdpSocket);

impl DnsClient {
    pub fn within(container: &Netns) -> io::Result<Self> {
        let socket = container.within(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.connect("127.0.0.11:53")?;
        Ok(Self(socket))
    }

    /// Resolves a name to its addresses. The result is empty if the name does not exist.
    pub fn ask(&self, name: &str) -> io::Result<BTreeSet<Ipv4Addr>> {
        // One question (RFC 1035) of type A, class IN.
        let mut question = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            question.push(label.len() as u8);
            question.extend(label.bytes());
        }
        question.extend([0, 0, 1, 0, 1]);
        self.0.send(&question)?;
        let mut answer = [0; 512];
        let length = self.0.recv(&mut answer)?;
        // The response repeats the question. Each record then has 16 bytes, of which the last four are the address.
        let records = answer.get(question.len()..length).unwrap_or_default().as_chunks::<16>().0.iter();
        Ok(records.map(|it| Ipv4Addr::new(it[12], it[13], it[14], it[15])).collect())
    }
}
