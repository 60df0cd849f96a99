//! A disposable host for tests: a thread with its own network and mount namespaces, which disappear with all their
//! contents however the test ends.

use std::{
    future::Future,
    io::{self, Read, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
};

use super::super::*;

/// A non-loopback address of the disposable host, on a bridge without ports.
pub(super) const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
pub(super) const LOCALHOST: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// The addresses of the host and its [`neighbour`] on the link between them.
pub(super) const WIRE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
pub(super) const NEIGHBOUR: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 2);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for changes that happen in the background.
const DEADLINE: Duration = Duration::from_secs(30);

/// Runs the test on a disposable host.
pub(crate) fn on_a_host<F: Future<Output = ()>>(test: impl FnOnce(PathBuf) -> F + Send + 'static) {
    let host = thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("these tests need root");
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_PRIVATE | MsFlags::MS_REC, None::<&str>).unwrap();
        let directory = tempfile::tempdir().unwrap();
        // The namespaces' names vanish with this thread's mounts.
        mount(Some("tmpfs"), directory.path(), Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        run("ip link set lo up");
        run("ip link add uplink0 type bridge");
        run("ip address add 192.0.2.1/24 dev uplink0");
        run("ip link set uplink0 up");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            runtime.block_on(test(directory.path().to_owned()));
        }));
        drop(runtime);
        // Also stop a second host's DNS server, if the test has one.
        for run_dir in ["run", "there/run"] {
            dns::process::end(&directory.path().join(run_dir).join("router")).unwrap();
        }
        nix::mount::umount2(directory.path(), nix::mount::MntFlags::MNT_DETACH).unwrap();
        if let Err(panic) = outcome {
            std::panic::resume_unwind(panic);
        }
    });
    if let Err(panic) = host.join() {
        std::panic::resume_unwind(panic);
    }
}

pub(super) fn config(run_dir: &Path) -> NetworkConfig {
    NetworkConfig {
        saved_key: None,
        bridge: "roster0".into(),
        subnet: "10.42.0.0/24".parse().unwrap(),
        run_dir: run_dir.join("run"),
        table: "roster".into(),
        dns: Vec::new(),
        advertise: None,
        fast_path: true,
        name_server: name_server(),
        proxy: Vec::new(),
    }
}

/// The command that runs this test binary with only [`super::dns::subprocess_dns_server`].
pub(super) fn name_server() -> Vec<OsString> {
    let arguments = ["--ignored", "--exact", "--nocapture", "tests::dns::subprocess_dns_server"];
    std::iter::once(std::env::current_exe().unwrap().into()).chain(arguments.map(Into::into)).collect()
}

/// Runs a command on the host and returns its output.
pub(crate) fn run(command: &str) -> String {
    let mut words = command.split(' ');
    let output = Command::new(words.next().unwrap()).args(words).output().unwrap();
    assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The chains and sets of each table, sorted, because nft lists them in the order of their creation.
pub(crate) fn sorted_ruleset() -> String {
    let sort = |table: &str| {
        let (name, body) = table.split_once('\n').unwrap();
        let mut blocks: Vec<_> = body.split("\n\n").collect();
        blocks.sort_unstable();
        format!("{name}\n{}\n", blocks.join("\n"))
    };
    run("nft list ruleset").split_terminator("\n}\n").map(sort).collect()
}

/// Creates another machine, linked to the host.
pub(super) async fn neighbour(run_dir: &Path) -> PathBuf {
    let netns = run_dir.join("neighbour");
    drop(netns::open_or_create(netns.clone(), netns::ON_BRIDGE).await.unwrap());
    run("ip link add wire type veth peer name eth0");
    run(&format!("ip address add {WIRE}/24 dev wire"));
    run("ip link set wire up");
    run(&format!("ip link set eth0 netns {}", netns.display()));
    within(&netns, || {
        run(&format!("ip address add {NEIGHBOUR}/24 dev eth0"));
        run("ip link set eth0 up");
    });
    netns
}

/// Waits until the condition holds, letting the network's tasks run in the meantime.
pub(super) async fn until(what: &str, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !is_so() {
        assert!(Instant::now() < deadline, "not in {DEADLINE:?}: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Runs something in a task's network namespace.
pub(super) fn within<T: Send + 'static>(netns: &Path, work: impl FnOnce() -> T + Send + 'static) -> T {
    let file = fs::File::open(netns).unwrap();
    let inside = thread::spawn(move || {
        setns(file, CloneFlags::CLONE_NEWNET).unwrap();
        work()
    });
    inside.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Serves TCP and UDP on a port in a task's namespace, responding with a name and the peer's address. Runs until the
/// test process exits, and its sockets keep the namespace alive until then.
pub(super) fn serve(netns: &Path, port: u16, name: &'static str) {
    let (tcp, udp) = within(netns, move || {
        (TcpListener::bind(("0.0.0.0", port)).unwrap(), UdpSocket::bind(("0.0.0.0", port)).unwrap())
    });
    thread::spawn(move || {
        for stream in tcp.incoming() {
            let mut stream = stream.unwrap();
            let peer = stream.peer_addr().unwrap().ip();
            // Ignore clients that have disconnected.
            let _ = write!(stream, "{name} {peer}");
        }
    });
    thread::spawn(move || {
        let mut buffer = [0; 64];
        loop {
            let (_, peer) = udp.recv_from(&mut buffer).unwrap();
            let _ = udp.send_to(name.as_bytes(), peer);
        }
    });
}

/// Like `serve`, but for both IPv6 and IPv4, and only TCP.
pub(super) fn serve_ipv6(netns: &Path, port: u16, name: &'static str) {
    let tcp = within(netns, move || TcpListener::bind(("::", port)).unwrap());
    thread::spawn(move || {
        for stream in tcp.incoming() {
            let mut stream = stream.unwrap();
            let peer = stream.peer_addr().unwrap().ip().to_canonical();
            let _ = write!(stream, "{name} {peer}");
        }
    });
}

/// Connects and reads the response: the server's name and the client address that it saw.
pub(super) fn ask(address: impl Into<IpAddr>, port: u16) -> io::Result<(String, String)> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::new(address.into(), port), REQUEST_TIMEOUT)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let (name, peer) = text.split_once(' ').ok_or_else(|| io::Error::other("no answer"))?;
    Ok((name.to_owned(), peer.to_owned()))
}

pub(super) fn ask_udp(socket: &UdpSocket, address: impl Into<IpAddr>, port: u16) -> io::Result<String> {
    socket.connect((address.into(), port))?;
    socket.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    socket.send(b"?")?;
    let mut buffer = [0; 64];
    let length = socket.recv(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

pub(super) fn task(name: &str) -> TaskId {
    TaskId::new(name).unwrap()
}
