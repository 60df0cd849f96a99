//! Connection draining: lets the requests in flight finish before a planned stop.
//!
//! New connections to a service wait while its only replica is out of load balancing. So that replica first waits for
//! its earlier requests while it serves, and then leaves and waits only for those that it has accepted meanwhile.

mod history;

use std::time::Duration;

use roster_agent_containers::Runtime;
use roster_agent_network::InboundConnection;
use roster_model::{id::TaskId, spec::MAX_DRAIN_TIME};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use self::history::Connection;
pub use self::history::Connections;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A client that has just connected is about to send a request. After this time, the connection is a pool's spare.
const FIRST_REQUEST_DELAY: Duration = Duration::from_millis(500);
/// A connection that has had no response for this long is a one-way stream or a long poll.
const MAX_FIRST_REQUEST_AGE: Duration = Duration::from_secs(60);
/// Kept-alive connections can bring further requests forever, so the wait for a gap between those is shorter.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits until the container, which has left load balancing, has no request in flight. Returns the number of requests
/// that remain at the timeout.
pub(crate) async fn wait_for_requests<R: Runtime>(runtime: &R, task: &TaskId, timeout: Duration) -> u32 {
    let is_awaited = |connection: &mut Connection, waited| delays_stop(&connection.sample, waited);
    wait(runtime, task, timeout, &mut Connections::default(), is_awaited).await
}

/// Waits for the requests that are in flight now, while the container gets further ones.
pub(crate) async fn wait_for_earlier_requests<R: Runtime>(
    runtime: &R,
    task: &TaskId,
    timeout: Duration,
) -> Connections {
    let mut connections = Connections::default();
    let is_awaited = |connection: &mut Connection, waited: Duration| {
        let is_busy = delays_stop(&connection.sample, Duration::ZERO);
        connection.is_earlier = is_busy && (connection.is_earlier || waited.is_zero());
        connection.is_earlier && delays_stop(&connection.sample, waited)
    };
    wait(runtime, task, timeout, &mut connections, is_awaited).await;
    connections
}

/// Like [`wait_for_requests`], without idle streams and the `connections` that [`wait_for_earlier_requests`] has given
/// their time.
pub(crate) async fn wait_for_active_requests<R: Runtime>(
    runtime: &R,
    task: &TaskId,
    timeout: Duration,
    mut connections: Connections,
) -> u32 {
    let is_awaited = |connection: &mut Connection, waited| {
        !connection.is_earlier && !connection.is_idle_stream() && delays_stop(&connection.sample, waited)
    };
    let unfinished = wait(runtime, task, timeout, &mut connections, is_awaited).await;
    let mut overdue = 0;
    for connection in connections.iter_mut().filter(|connection| connection.is_earlier) {
        let has_timed_out = delays_stop(&connection.sample, timeout.min(MAX_DRAIN_TIME));
        overdue += u32::from(has_timed_out && !connection.is_idle_stream());
    }
    unfinished + overdue
}

/// Samples the connections until none is awaited. Returns how many still are at the timeout. Without a proxy's
/// connection, requests are only inferred, so [`MAX_DRAIN_TIME`] applies too.
async fn wait<R: Runtime>(
    runtime: &R,
    task: &TaskId,
    timeout: Duration,
    connections: &mut Connections,
    is_awaited: impl Fn(&mut Connection, Duration) -> bool,
) -> u32 {
    if timeout.is_zero() {
        return 0;
    }
    let (began, mut waited) = (Instant::now(), Duration::ZERO);
    loop {
        match runtime.inbound_connections(task).await {
            Ok(samples) => connections.update(samples),
            // Usually the container has exited.
            Err(error) => {
                info!(%task, "cannot wait for requests in flight: {error}");
                connections.update(Vec::new());
                return 0;
            }
        }
        let (mut in_flight, mut has_proxy) = (0, false);
        for connection in connections.iter_mut() {
            if is_awaited(connection, waited) {
                in_flight += 1;
                has_proxy |= connection.sample.is_from_proxy;
            }
        }
        if in_flight == 0 {
            return 0;
        }
        if waited.is_zero() {
            info!(%task, in_flight, "waiting for requests in flight");
        }
        let timeout = if has_proxy { timeout } else { timeout.min(MAX_DRAIN_TIME) };
        if waited >= timeout {
            warn!(%task, in_flight, "requests are still in flight after {timeout:?}; stopping the container anyway");
            return in_flight;
        }
        sleep(POLL_INTERVAL.min(timeout - waited)).await;
        waited = began.elapsed();
    }
}

fn delays_stop(connection: &InboundConnection, waited: Duration) -> bool {
    let InboundConnection { awaits_response, has_responded, is_sending, request_age, .. } = *connection;
    // A WebSocket has no last response, and the stop signal lets the server close it. Only its handshake is a request.
    if connection.is_websocket && has_responded {
        return false;
    }
    if connection.is_from_proxy {
        return true;
    }
    if !has_responded && connection.is_half_closed {
        return request_age < MAX_DRAIN_TIME;
    }
    if !has_responded {
        return request_age < if awaits_response { MAX_FIRST_REQUEST_AGE } else { FIRST_REQUEST_DELAY };
    }
    // In some protocols, such as HTTP/2, the client can be the last to send on an idle connection.
    let is_in_flight = is_sending || awaits_response && request_age < MAX_DRAIN_TIME;
    // The margin covers the resolution of the age.
    let began_before_stop = request_age + POLL_INTERVAL >= waited;
    is_in_flight && (began_before_stop || waited < KEEP_ALIVE_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{id, memory::MemoryRuntime};

    #[test]
    fn a_half_closed_connection_delays_a_stop_until_its_response() {
        let waited = Duration::from_secs(4);
        let connection = InboundConnection { is_half_closed: true, request_age: waited, ..Default::default() };
        assert!(delays_stop(&connection, waited));
        assert!(!delays_stop(&InboundConnection { has_responded: true, ..connection }, waited));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_proxys_connection_delays_a_stop_for_the_whole_grace_period() {
        for (is_from_proxy, expected) in [(true, 60), (false, MAX_DRAIN_TIME.as_secs())] {
            let (runtime, began) = (MemoryRuntime::default(), Instant::now());
            let is_sending = !is_from_proxy;
            runtime.set_connections(&[InboundConnection {
                is_from_proxy,
                is_sending,
                has_responded: true,
                request_age: Duration::from_secs(100),
                ..Default::default()
            }]);
            let unfinished = wait_for_requests(&runtime, &id("a"), Duration::from_secs(60)).await;
            assert_eq!((began.elapsed().as_secs(), unfinished), (expected, 1));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_only_replica_gives_earlier_requests_their_time_before_it_leaves_load_balancing() {
        let age = Duration::from_secs(20);
        let blocked = InboundConnection { awaits_response: true, request_age: age, ..Default::default() };
        let busy = InboundConnection { has_responded: true, request_age: Duration::ZERO, ..blocked };
        let request = InboundConnection { is_from_proxy: true, response_age: age, ..blocked };
        let stream = InboundConnection { has_server_sent_last: true, ..request };
        let handshake = InboundConnection { is_websocket: true, ..request };
        // The seconds in load balancing, and for a connection that is accepted later, the seconds out of it.
        for (case, connection, serving, unfinished, withdrawn) in [
            ("a blocked client", blocked, 10, 1, 10),
            ("a constantly busy connection", busy, 3, 0, 3),
            ("a proxy's request", request, 60, 1, 60),
            ("an idle stream", stream, 60, 0, 0),
            ("a WebSocket's handshake", handshake, 60, 1, 60),
            ("a WebSocket whose client has sent last", InboundConnection { has_responded: true, ..handshake }, 0, 0, 0),
            ("a download to a slow client", InboundConnection { is_sending: true, ..stream }, 60, 1, 60),
        ] {
            let (runtime, task, timeout) = (MemoryRuntime::default(), id("a"), Duration::from_secs(60));
            let began = Instant::now();
            runtime.set_connections(&[connection]);
            let known = wait_for_earlier_requests(&runtime, &task, timeout).await;
            assert_eq!(began.elapsed().as_secs(), serving, "{case}");

            let began = Instant::now();
            assert_eq!(wait_for_active_requests(&runtime, &task, timeout, known.clone()).await, unfinished, "{case}");
            assert_eq!(began.elapsed(), Duration::ZERO, "{case}");

            runtime.set_connections(&[InboundConnection { id: 1, ..connection }]);
            wait_for_active_requests(&runtime, &task, timeout, known).await;
            assert_eq!(began.elapsed().as_secs(), withdrawn, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_requests_in_flight_delay_a_stop_and_only_until_the_timeout() {
        for (case, awaits_response, has_responded, is_sending, age, expected) in [
            ("a first request", true, false, false, 20, 8),
            ("a request on a pooled connection", true, true, false, 9, 8),
            ("a download", false, true, true, 100, 8),
            ("a constantly busy connection", true, true, false, 0, 3),
            ("an idle pooled connection", false, true, false, 0, 0),
            ("an unused connection", false, false, false, 1, 0),
            ("an idle HTTP/2 connection", true, true, false, 20, 0),
            ("an idle one-way stream", true, false, false, 100, 0),
        ] {
            let (runtime, request_age, began) = (MemoryRuntime::default(), Duration::from_secs(age), Instant::now());
            runtime.set_connections(&[InboundConnection {
                awaits_response,
                has_responded,
                is_sending,
                request_age,
                ..Default::default()
            }]);
            let unfinished = wait_for_requests(&runtime, &id("a"), Duration::from_secs(8)).await;
            assert_eq!((began.elapsed().as_secs(), unfinished), (expected, u32::from(expected == 8)), "{case}");
        }
    }
}
