//! Clients of the public API. Each sends one request at a time to a random controller, and retries with the same
//! request ID until it gets a response, or gives up with the outcome unknown.

use std::{
    error::Error as _,
    path::PathBuf,
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

use roster_model::spec::{ServiceSpec, StackSpec};
use roster_proto::{
    call, paging,
    retry::RetryPolicy,
    wire::{self, control_client::ControlClient},
};
use roster_tests::{lab::cluster::TestCluster, rng::Rng};
use tokio::time::{sleep, timeout};
use tonic::{
    Code, Request, Status,
    metadata::MetadataValue,
    transport::{Channel, Endpoint},
};

use super::history::{History, What};

/// Approximate number of clients that share a register.
const CLIENTS_PER_KEY: usize = 3;
/// Number of registers in use at a time.
const KEYS: usize = 2;
/// Approximate number of requests for which a register stays in use.
const QUESTIONS_PER_KEY: usize = 24;
/// Maximum pause between two requests of a client.
const PAUSE_MILLIS: usize = 60;
/// Timeout of one attempt, because a stopped controller accepts a call and never responds.
const ATTEMPT: Duration = Duration::from_secs(1);
const BETWEEN_ATTEMPTS: Duration = Duration::from_millis(20);
/// Far longer than any fault and its recovery.
const TIMEOUT: Duration = Duration::from_secs(30);
/// One in this many writes is abandoned if its outcome is unknown.
const IMPATIENT: usize = 3;
const LABEL: &str = "value";

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(future)
}

#[derive(Debug)]
pub(crate) struct Client {
    controllers: Vec<ControlClient<Channel>>,
    rng: Rng,
}

/// The outcome of a request.
enum Outcome<T> {
    Answered(T),
    /// It may have taken effect, or may still do so.
    Open,
    /// It has not taken effect and never will.
    Undone,
}

impl Client {
    /// Connects lazily, on the first request.
    pub(crate) fn new(sockets: &[PathBuf], rng: &mut Rng) -> Self {
        let connect = |socket: &PathBuf| {
            let endpoint = Endpoint::from_shared(format!("unix://{}", socket.display())).expect("a path");
            ControlClient::new(endpoint.connect_lazy())
        };
        Self { controllers: sockets.iter().map(connect).collect(), rng: rng.another() }
    }

    /// Retries until there is a response. Unless `patient`, gives up as soon as the outcome is unknown.
    async fn try_write(&mut self, key: &str, value: u64, patient: bool) -> Result<Outcome<What>, String> {
        let mut service = ServiceSpec::of_image("register", 0);
        service.labels.insert(LABEL.to_owned(), value.to_string());
        let services = [("s".parse().expect("a name"), service)].into();
        let stack: wire::StackSpec = StackSpec::of_services(key.parse().expect("a name"), services).into();
        let id = format!("value-{value}");
        let ask = async |controller: &mut ControlClient<Channel>| {
            let apply =
                wire::ApplyRequest { stack: Some(stack.clone()), prune: false, base: None, ..Default::default() };
            let mut request = Request::new(apply);
            request.metadata_mut().insert(call::REQUEST_ID, id.parse().expect("letters and digits"));
            let answer = controller.apply(request).await?.into_inner();
            Ok(What::Written { version: answer.version })
        };
        self.until_answered(ask, patient).await
    }

    pub(crate) async fn write(&mut self, key: &str, value: u64) -> Result<What, String> {
        match self.try_write(key, value, true).await? {
            Outcome::Answered(what) => Ok(what),
            Outcome::Open | Outcome::Undone => Err(format!("{value} could not be written to {key}")),
        }
    }

    pub(crate) async fn read(&mut self, key: &str) -> Result<What, String> {
        match self.until_answered(async |controller| read(controller, key, false).await, true).await? {
            Outcome::Answered(what) => Ok(what),
            Outcome::Open | Outcome::Undone => Err(format!("{key} could not be read")),
        }
    }

    /// Reads the controller's local state, without it contacting the others.
    pub(crate) async fn read_stale(&mut self, key: &str) -> Result<What, Status> {
        read(&self.controllers[0], key, true).await
    }

    /// `None` if there is no response within one attempt's timeout.
    pub(crate) async fn read_once(&mut self, key: &str) -> Option<What> {
        timeout(ATTEMPT, read(&self.controllers[0], key, false)).await.ok()?.ok()
    }

    async fn until_answered(
        &mut self,
        ask: impl AsyncFn(&mut ControlClient<Channel>) -> Result<What, Status>,
        patient: bool,
    ) -> Result<Outcome<What>, String> {
        let deadline = Instant::now() + TIMEOUT;
        let mut perhaps_done = false;
        loop {
            let number = self.rng.roll(self.controllers.len());
            match timeout(ATTEMPT, ask(&mut self.controllers[number])).await {
                Ok(Ok(answer)) => return Ok(Outcome::Answered(answer)),
                Ok(Err(status)) => match again(&status) {
                    RetryPolicy::Never => return Err(format!("an answer that nothing explains: {status:?}")),
                    RetryPolicy::Safely | RetryPolicy::Elsewhere => {}
                    RetryPolicy::Perhaps => perhaps_done = true,
                },
                Err(_) => perhaps_done = true,
            }
            let is_over = Instant::now() > deadline;
            if perhaps_done && (is_over || !patient) {
                return Ok(Outcome::Open);
            }
            if is_over {
                return Ok(Outcome::Undone);
            }
            sleep(BETWEEN_ATTEMPTS).await;
        }
    }
}

async fn read(controller: &ControlClient<Channel>, key: &str, stale: bool) -> Result<What, Status> {
    let filter = wire::Filter { stack: Some(key.to_owned()), ..wire::Filter::default() };
    let asked = paging::listing(async || {
        let mut request = Request::new(wire::ListServicesRequest { filter: Some(filter.clone()), containers: false });
        if stale {
            request.metadata_mut().insert(call::CONSISTENCY, MetadataValue::from_static(call::STALE));
        }
        controller.clone().list_services(request).await
    });
    match asked.await {
        Ok(wire::ListServicesResponse { services, version }) => {
            let label = services.first().and_then(|service| service.spec.as_ref()?.labels.get(LABEL));
            let value = label.and_then(|label| label.parse().ok());
            let value = value.ok_or_else(|| Status::data_loss(format!("{key} without a value: {services:?}")))?;
            Ok(What::Found { value: Some(value), version: Some(version) })
        }
        Err(status) if status.code() == Code::NotFound => Ok(What::Found { value: None, version: None }),
        Err(status) => Err(status),
    }
}

/// A status that no controller sent has the transport error as its source.
fn again(status: &Status) -> RetryPolicy {
    match status.source() {
        Some(error) => RetryPolicy::of_transport(error),
        None => RetryPolicy::of_status(status),
    }
}

/// All clients, each on its own thread.
#[derive(Debug)]
pub(crate) struct Clients<'a> {
    history: &'a History,
    sockets: Vec<PathBuf>,
    rng: Vec<Rng>,
    /// Number of requests so far, which determines the registers in use.
    questions: AtomicUsize,
    /// The next process ID and the next value to write. Neither is ever reused.
    process: AtomicUsize,
    value: AtomicU64,
}

impl<'a> Clients<'a> {
    pub(crate) fn new(cluster: &TestCluster, history: &'a History, rng: &mut Rng) -> Self {
        Self {
            history,
            sockets: cluster.lab.controllers().map(|host| host.socket()).collect(),
            rng: (0..CLIENTS_PER_KEY * KEYS).map(|_| rng.another()).collect(),
            questions: AtomicUsize::new(0),
            process: AtomicUsize::new(0),
            value: AtomicU64::new(1),
        }
    }

    /// Runs the clients until `stop` is set.
    pub(crate) fn run(&self, stop: &AtomicBool) -> Result<(), String> {
        thread::scope(|scope| {
            let ask = |rng: &Rng| {
                let rng = rng.clone();
                scope.spawn(move || block_on(self.ask_on(rng, stop)))
            };
            let clients: Vec<_> = self.rng.iter().map(ask).collect();
            clients.into_iter().try_for_each(|client| client.join().expect("clients do not panic"))
        })
    }

    async fn ask_on(&self, mut rng: Rng, stop: &AtomicBool) -> Result<(), String> {
        let mut client = Client::new(&self.sockets, &mut rng);
        let mut process = self.process.fetch_add(1, Ordering::Relaxed);
        while !stop.load(Ordering::Relaxed) {
            let generation = self.questions.fetch_add(1, Ordering::Relaxed) / (KEYS * QUESTIONS_PER_KEY);
            let key = format!("r{generation}-{}", rng.roll(KEYS));
            if rng.roll(2) == 0 {
                self.history.note(process, &key, What::Read);
                self.history.note(process, &key, client.read(&key).await?);
            } else {
                let value = self.value.fetch_add(1, Ordering::Relaxed);
                self.history.note(process, &key, What::Write(value));
                match client.try_write(&key, value, rng.roll(IMPATIENT) > 0).await? {
                    Outcome::Answered(answer) => self.history.note(process, &key, answer),
                    Outcome::Undone => self.history.note(process, &key, What::Withdrawn),
                    Outcome::Open => process = self.process.fetch_add(1, Ordering::Relaxed),
                }
            }
            sleep(Duration::from_millis(rng.roll(PAUSE_MILLIS) as u64)).await;
        }
        Ok(())
    }

    /// Reads every register from every controller once more, after the cluster has recovered.
    pub(crate) fn look_again(&self) -> Result<(), String> {
        let process = self.process.fetch_add(1, Ordering::Relaxed);
        let mut rng = self.rng[0].clone();
        block_on(async {
            for socket in &self.sockets {
                let mut client = Client::new(std::slice::from_ref(socket), &mut rng);
                for key in self.history.keys() {
                    self.history.note(process, &key, What::Read);
                    self.history.note(process, &key, client.read(&key).await?);
                }
            }
            Ok(())
        })
    }
}
