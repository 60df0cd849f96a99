//! The supervisor with real proxy processes.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::ErrorKind,
    net::Ipv6Addr,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    process::Command,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use nix::{
    sched::{CloneFlags, unshare},
    sys::signal::{Signal, kill},
    unistd::{Pid, geteuid},
};
use rustls::version::TLS13;
use tempfile::TempDir;
use tokio::net::UnixStream;

use super::{
    routes::{certificate, connect_tls, https_table},
    *,
};
use crate::{Certificates, Listening, REDIRECT_PORT, Supervisor, control};

/// Not a test: the proxy's entry point, which [`Host`] starts.
#[test]
#[ignore = "another test runs it"]
fn subprocess_proxy() {
    let directory = PathBuf::from(std::env::args_os().next_back().unwrap());
    if directory.is_absolute() {
        crate::serve(&directory).unwrap();
    }
}

/// A directory and an installed program. Dropping it kills the proxies.
struct Host {
    root: TempDir,
    /// Bound without listening, so that no other test gets these ports.
    ports: [TcpSocket; 3],
    router: File,
}

impl Host {
    fn new() -> Self {
        let ports = [(); 3].map(|()| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_reuseaddr(true).unwrap();
            socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
            socket
        });
        let host = Self { root: tempfile::tempdir().unwrap(), ports, router: File::open("/proc/self/ns/net").unwrap() };
        host.install_proxy();
        host
    }

    fn install_proxy(&self) {
        self.install(&Self::proxy_script());
    }

    fn proxy_script() -> String {
        let (program, test) = (std::env::current_exe().unwrap(), "tests::supervisor::subprocess_proxy");
        format!("exec {program:?} --ignored --exact --nocapture {test} \"$1\"")
    }

    /// Each installation is another file. A shell writes it, because a child of another test could inherit it from this
    /// process while it is open, and it could then not be run.
    fn install(&self, script: &str) {
        let write = r#"f=$(mktemp -p .) && printf '#!/bin/sh\n%s\n' "$0" > $f && chmod +x $f && ln -sf $f program"#;
        assert!(Command::new("sh").args(["-c", write, script]).current_dir(&self.root).status().unwrap().success());
    }

    /// Too long for a socket address.
    fn directory(&self) -> PathBuf {
        self.root.path().join("long".repeat(30))
    }

    fn address(&self, role: Role) -> SocketAddr {
        self.ports[role as usize].local_addr().unwrap()
    }

    fn command(&self) -> Vec<OsString> {
        vec![self.root.path().join("program").into()]
    }

    /// The supervisor of a newly started agent.
    fn supervisor(&self) -> Supervisor {
        let mut supervisor = Supervisor::new(self.command(), self.directory());
        for (role, address) in &mut supervisor.listeners.addresses {
            *address = self.address(*role);
        }
        supervisor
    }

    async fn start(&self, table: &Table) -> Supervisor {
        let mut supervisor = self.supervisor();
        assert_eq!(supervisor.apply(table, Some(&self.router)).await.unwrap(), SERVING);
        supervisor
    }

    /// Returns whether a process was started.
    async fn repair(&self, supervisor: &mut Supervisor) -> bool {
        supervisor.repair(Some(&self.router)).await.unwrap().1
    }

    /// The running proxies.
    fn pids(&self) -> Vec<Pid> {
        let mut pids = Vec::new();
        for entry in fs::read_dir(self.directory()).into_iter().flatten() {
            if let Some(pid) = entry.unwrap().file_name().to_str().unwrap().strip_suffix(".sock") {
                pids.push(Pid::from_raw(pid.parse().unwrap()));
            }
        }
        pids.retain(|pid| is_running(*pid));
        pids
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        for pid in self.pids() {
            // It may have exited meanwhile.
            kill(pid, Signal::SIGKILL).ok();
        }
    }
}

const SERVING: Listening = Listening { redirects: true, warnings: Vec::new() };

fn is_running(pid: Pid) -> bool {
    fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|status| !status.contains("zombie"))
}

async fn is_refused(address: SocketAddr) -> bool {
    // A child that another test is just starting holds a copy of the listener for a moment.
    soon(async {
        loop {
            match TcpStream::connect(address).await {
                Err(error) if error.kind() != ErrorKind::ConnectionReset => break error.kind(),
                _ => sleep(Duration::from_millis(5)).await,
            }
        }
    })
    .await
        == ErrorKind::ConnectionRefused
}

#[tokio::test]
async fn without_a_table_nothing_exists() {
    let host = Host::new();
    let mut supervisor = host.supervisor();
    assert!(!host.repair(&mut supervisor).await);
    supervisor.set_certificates(Certificates::default()).await.unwrap();
    assert_eq!(supervisor.apply(&Table::default(), None).await.unwrap(), Listening::default());
    assert!(!host.repair(&mut supervisor).await);
    assert_eq!(supervisor.statistics().await.unwrap(), None);
    assert!(!host.directory().exists());
    supervisor.remove().await.unwrap();
}

#[tokio::test]
async fn the_proxy_has_no_privileges_and_exits_after_its_last_request() {
    let (host, mock) = (Host::new(), Mock::start(1).await);
    let mut supervisor = host.start(&table(&[mock.backend])).await;
    assert!(is_refused(host.address(Role::Https)).await);
    let pid = host.pids()[0];
    // The process's main thread is the test harness.
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let mut statuses = threads.map(|thread| fs::read_to_string(thread.unwrap().path().join("status")).unwrap());
    let status = statuses.find(|status| status.starts_with("Name:\troster-proxy\n")).unwrap();
    for line in ["NoNewPrivs:\t1", "CapPrm:\t0000000000000000", &format!("NSpgid:\t{pid}")] {
        assert!(status.contains(line), "{line} in {status}");
    }
    if geteuid().is_root() {
        for line in ["Uid:\t65534\t65534\t65534", "Gid:\t65534\t65534\t65534", "Groups:\t \n"] {
            assert!(status.contains(line), "{line} in {status}");
        }
    }
    let mut client = Client::http1(host.address(Role::Redirect)).await;
    let pending = client.begin(request("/wait", &[])).await;
    mock.until_waiting(1).await;
    let statistics = supervisor.statistics().await.unwrap().unwrap();
    assert_eq!((statistics.connections, statistics.services[SERVICE].in_flight), (1, 1));

    assert_eq!(supervisor.apply(&Table::default(), Some(&host.router)).await.unwrap(), Listening::default());
    assert!(is_refused(host.address(Role::Http)).await);
    mock.release(1);
    assert_eq!(pending.answer().await.header("connection"), "close");
    until("the proxy has exited", || !is_running(pid)).await;
}

#[tokio::test]
async fn a_new_agent_adopts_the_proxy_and_restarts_it_with_the_saved_certificates() {
    let (host, mock, pem) = (Host::new(), Mock::start(1).await, certificate(HOST));
    let (table, certificates) = (https_table(&mock), Certificates([(HOST.into(), pem.clone())].into()));
    let connect = || connect_tls(host.address(Role::Https), (HOST, &pem), &TLS13, "h2");
    let mut first = host.start(&table).await;
    first.set_certificates(certificates.clone()).await.unwrap();
    assert_eq!(fs::metadata(host.directory().join("certificates.json")).unwrap().permissions().mode() & 0o777, 0o600);
    let (pids, instance) = (host.pids(), first.statistics().await.unwrap().unwrap().instance);
    drop(first);
    let mut client = connect().await.unwrap();

    let mut second = host.start(&table).await;
    assert_eq!(second.certificates(), &certificates);
    assert!(!host.repair(&mut second).await);
    assert_eq!((client.replicas(1).await.as_str(), &host.pids()), ("1", &pids));

    let exited = second.exited();
    kill(pids[0], Signal::SIGKILL).unwrap();
    soon(exited).await;
    let mut queued = Client::http1(host.address(Role::Redirect)).await;
    assert!(host.repair(&mut second).await);
    assert_eq!(queued.replicas(1).await + &connect().await.unwrap().replicas(1).await, "11");
    assert_ne!(second.statistics().await.unwrap().unwrap().instance, instance);
}

#[tokio::test]
async fn an_upgrade_fails_no_request_and_the_old_process_follows_the_table() {
    let (host, mock, next) = (Host::new(), Mock::start(1).await, Mock::start(2).await);
    drop(host.start(&table(&[mock.backend])).await);
    let (old, address) = (host.pids()[0], host.address(Role::Http));
    let mut quiet = Client::http1(address).await;
    assert_eq!(quiet.replicas(1).await, "1");
    let is_over = Arc::new(AtomicBool::new(false));
    let mut clients = tokio::task::JoinSet::new();
    for requests_per_connection in [1, 1, usize::MAX, usize::MAX] {
        let is_over = is_over.clone();
        clients.spawn(async move {
            while !is_over.load(SeqCst) {
                let mut client = Client::http1(address).await;
                for _ in 0..requests_per_connection {
                    let answer = client.send(post("/", "order")).await;
                    assert_eq!(answer.received("body"), ["order"]);
                    if answer.header("connection") == "close" || is_over.load(SeqCst) {
                        break;
                    }
                }
            }
        });
    }
    until("the clients are running", || mock.requests() > 20).await;

    host.install_proxy();
    drop(host.start(&table(&[mock.backend])).await);
    assert_eq!(host.pids().len(), 2);
    // The next agent finds both processes.
    let mut supervisor = host.start(&table(&[next.backend])).await;
    let answer = quiet.get("/").await;
    assert_eq!((answer.header("x-replica"), answer.header("connection")), ("2", "close"));
    until("the old process has exited", || !is_running(old) && next.requests() > 20).await;
    assert!(!host.repair(&mut supervisor).await);
    is_over.store(true, SeqCst);
    clients.join_all().await;
}

#[tokio::test]
async fn a_program_that_does_not_start_is_reported_and_leaves_the_old_process_serving() {
    let (host, mock) = (Host::new(), Mock::start(1).await);
    let mut supervisor = host.start(&table(&[mock.backend])).await;
    host.install("echo broken >&2; exit 1");
    let (listening, has_started) = supervisor.repair(Some(&host.router)).await.unwrap();
    assert!(
        !has_started && listening.warnings[0].starts_with("the HTTP proxy did not start: broken; "),
        "{listening:?}"
    );
    assert_eq!(Client::http1(host.address(Role::Http)).await.replicas(1).await, "1");

    kill(host.pids()[0], Signal::SIGKILL).unwrap();
    soon(supervisor.exited()).await;
    assert_eq!(supervisor.repair(None).await.unwrap_err().to_string(), "the HTTP proxy did not start: broken");
    assert!(is_refused(host.address(Role::Http)).await);
    host.install_proxy();
    assert_eq!(supervisor.repair(Some(&host.router)).await.unwrap(), (SERVING, true));
}

#[tokio::test]
async fn a_process_that_hangs_is_replaced() {
    let (host, mock) = (Host::new(), Mock::start(1).await);
    let mut supervisor = host.start(&table(&[mock.backend])).await;
    let pid = host.pids()[0];
    kill(pid, Signal::SIGSTOP).unwrap();
    let is_stopped = |task: fs::DirEntry| fs::read_to_string(task.path().join("status")).unwrap().contains("stopped");
    until("it is stopped", || fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten().all(is_stopped)).await;
    let mut client = Client::http1(host.address(Role::Http)).await;
    assert!(host.repair(&mut supervisor).await);
    assert!(!is_running(pid));
    assert_eq!(client.replicas(1).await, "1");
}

#[tokio::test]
async fn connections_beyond_the_limit_of_open_files_wait_and_the_proxy_stays_responsive() {
    let (host, mock) = (Host::new(), Mock::start(1).await);
    // Without this capability, root cannot raise the limit again.
    let confine = if geteuid().is_root() { "exec setpriv --bounding-set=-sys_resource " } else { "exec " };
    host.install(&format!("ulimit -n 100; {}", Host::proxy_script().replacen("exec ", confine, 1)));
    let mut supervisor = host.start(&table(&[mock.backend])).await;
    let mut clients = Vec::new();
    for _ in 0..100 {
        clients.push(send_text(host.address(Role::Http), "GET /wait HTTP/1.0\r\nHost: shop.example\r\n\r\n").await);
    }
    until("requests have arrived", || mock.requests() >= 10).await;
    assert!(!host.repair(&mut supervisor).await);
    assert!(supervisor.statistics().await.unwrap().unwrap().connections < 50);
    mock.release(100);
    for mut client in clients {
        assert!(read_rest(&mut client).await.starts_with("HTTP/1.0 200"));
    }
}

#[tokio::test]
async fn an_occupied_port_and_a_bad_certificate_are_warnings() {
    let (host, mock) = (Host::new(), Mock::start(1).await);
    let occupant = TcpListener::bind(host.address(Role::Http)).await.unwrap();
    let mut supervisor = host.supervisor();
    supervisor.set_certificates(Certificates([(HOST.into(), "text".into())].into())).await.unwrap();
    let listening = supervisor.apply(&table(&[mock.backend]), Some(&host.router)).await.unwrap();
    let [port, certificate] = &listening.warnings[..] else { panic!("{listening:?}") };
    assert!(port.contains("another program listens there") && certificate.contains("https://shop.example"));
    assert_eq!(Client::http1(host.address(Role::Redirect)).await.replicas(1).await, "1");

    drop(occupant);
    assert!(is_refused(host.address(Role::Http)).await);
    supervisor.set_certificates(Certificates::default()).await.unwrap();
    assert_eq!(supervisor.repair(Some(&host.router)).await.unwrap(), (SERVING, false));
    assert_eq!(Client::http1(host.address(Role::Http)).await.replicas(1).await, "1");
}

#[tokio::test]
async fn remove_ends_the_processes_of_an_earlier_agent() {
    let (host, mock) = (Host::new(), Mock::start(1).await);
    let mut supervisor = host.start(&table(&[mock.backend])).await;
    let mut client = Client::http1(host.address(Role::Http)).await;
    let _pending = client.begin(request("/wait", &[])).await;
    mock.until_waiting(1).await;
    host.install_proxy();
    assert!(host.repair(&mut supervisor).await);
    drop(supervisor);
    let pids = host.pids();
    assert_eq!(pids.len(), 2);
    host.supervisor().remove().await.unwrap();
    assert!(!pids.into_iter().any(is_running) && !host.directory().exists());
}

#[tokio::test]
async fn messages_of_another_release_are_understood() {
    let (mut sender, mut receiver) = UnixStream::pair().unwrap();
    let message = serde_json::json!({"later": "x".repeat(1 << 20), "drain": true, "listeners": [{"role": "Quic"}]});
    let file = File::open("/dev/null").unwrap();
    let descriptors = [std::os::fd::AsRawFd::as_raw_fd(&file)];
    let sent = control::send(&mut sender, &message, &descriptors);
    let ((), (request, sockets)) = tokio::try_join!(sent, control::receive::<control::Request>(&mut receiver)).unwrap();
    assert!(request.drain && sockets.len() == 1);
    assert_eq!(Listener::received(request.listeners.unwrap(), sockets).count(), 0);
}

/// Moves this thread to a new network namespace, and returns that.
fn enter_new_namespace() -> File {
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    File::open("/proc/thread-self/ns/net").unwrap()
}

#[tokio::test]
#[ignore = "needs root"]
async fn redirected_connections_are_served_by_their_original_destination_in_each_new_router() {
    let (host, mock) = (Host::new(), Mock::start(1).await);
    let destinations: [SocketAddr; 2] = [(Ipv4Addr::LOCALHOST, 8000).into(), (Ipv6Addr::LOCALHOST, 8000).into()];
    let mut table = Table { sites: [].into(), destinations: Vec::new(), ..table(&[mock.backend]) };
    for address in destinations {
        table.destinations.push(Destination { address: address.ip(), port: Some(8000), pool: POOL.into() });
    }
    let mut supervisor = Supervisor::new(host.command(), host.directory());
    for _ in 0..2 {
        let create_router = || {
            let router = enter_new_namespace();
            let rule = format!("tcp dport 8000 redirect to :{REDIRECT_PORT}");
            let rules = format!("table inet t {{ chain c {{ type nat hook output priority -100; {rule}; }}; }}");
            assert!(Command::new("nft").arg(rules).status().unwrap().success());
            (router, [TcpSocket::new_v4().unwrap(), TcpSocket::new_v6().unwrap()])
        };
        let (router, sockets) = std::thread::spawn(create_router).join().unwrap();
        assert_eq!(supervisor.apply(&table, Some(&router)).await.unwrap(), SERVING);
        for (socket, address) in sockets.into_iter().zip(destinations) {
            let answer = Client::over(socket.connect(address).await.unwrap(), false).await.get("/").await;
            assert_eq!(answer.received("x-forwarded-for"), [address.ip().to_string()]);
        }
    }
    let process = PathBuf::from(format!("/proc/{}", host.pids()[0]));
    assert_eq!(fs::read_dir(process.join("root")).unwrap().count(), 0);
    assert!(!fs::read_to_string(process.join("environ")).unwrap().contains("PATH="));
}
