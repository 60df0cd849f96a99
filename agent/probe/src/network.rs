//! The echo server, and the probes of TCP and DNS.

use std::{
    fs,
    io::{self, ErrorKind, Read, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::{Duration, Instant},
};

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query},
    rr::{Name, RData, RecordType},
};

/// For one step of one attempt. It allows for one retransmitted SYN.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// New attempts are made for this long, because the hosts learn of new containers a moment after they have started.
const RETRY_TIME: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Load balancing is round robin, so consecutive connections cannot all go to the replica on the same host.
const CONNECTIONS: usize = 3;
const DNS_PORT: u16 = 53;
const MAX_DNS_MESSAGE: usize = 512;

pub(crate) fn serve(listener: &TcpListener) {
    for stream in listener.incoming().flatten() {
        // The client reports a connection that fails.
        thread::spawn(move || {
            stream.set_read_timeout(Some(RETRY_TIME))?;
            io::copy(&mut &stream, &mut &stream)
        });
    }
}

pub(crate) fn connect(to: SocketAddr) -> io::Result<()> {
    retry(|| TcpStream::connect_timeout(&to, STEP_TIMEOUT).map(drop))
}

pub(crate) fn echo(to: SocketAddr, bytes: usize) -> io::Result<()> {
    let sent: Vec<u8> = (0..=u8::MAX).cycle().take(bytes).collect();
    let exchange = |_| {
        let mut stream = TcpStream::connect_timeout(&to, STEP_TIMEOUT)?;
        stream.set_read_timeout(Some(STEP_TIMEOUT))?;
        stream.set_write_timeout(Some(STEP_TIMEOUT))?;
        stream.write_all(&sent)?;
        let mut received = vec![0; bytes];
        stream.read_exact(&mut received)?;
        if received == sent { Ok(()) } else { Err(io::Error::other("the response differs from what was sent")) }
    };
    retry(|| (0..CONNECTIONS).try_for_each(exchange))
}

pub(crate) fn resolve(name: &str, address: Ipv4Addr) -> io::Result<()> {
    let settings = resolv_conf::Config::parse(fs::read("/etc/resolv.conf")?).map_err(io::Error::other)?;
    let server = settings.nameservers.first().ok_or_else(|| io::Error::other("/etc/resolv.conf names no server"))?;
    let mut question = Message::new(0, MessageType::Query, OpCode::Query);
    question.add_query(Query::query(Name::from_ascii(name).map_err(io::Error::other)?, RecordType::A));
    let question = question.to_vec().map_err(io::Error::other)?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((IpAddr::from(server), DNS_PORT))?;
    socket.set_read_timeout(Some(STEP_TIMEOUT))?;
    retry(|| {
        socket.send(&question)?;
        let mut buffer = [0; MAX_DNS_MESSAGE];
        let length = socket.recv(&mut buffer)?;
        let response = Message::from_vec(&buffer[..length]).map_err(io::Error::other)?;
        match response.answers.iter().any(|record| record.data == RData::A(address.into())) {
            true => Ok(()),
            false => Err(io::Error::other(format!("{name} does not resolve to {address}"))),
        }
    })
}

fn retry(mut attempt: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < RETRY_TIME => thread::sleep(RETRY_INTERVAL),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                return Err(io::Error::other("no response"));
            }
            result => return result,
        }
    }
}
