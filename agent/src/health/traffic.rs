//! Derives a container's [`Traffic`] from samples of its connections, which are taken after each failed probe. Pure.

use std::{collections::BTreeMap, time::Duration};

use roster_agent_health::{Queue, Traffic};
use roster_agent_network::InboundConnection;

/// A server that answers none of its requests in this time hangs. A connection that is silent for as long is not in use.
const MAX_SILENCE: Duration = Duration::from_secs(10);
/// One client that waits for each response cannot overload a server.
const MIN_QUEUE_LENGTH: usize = 2;

/// What the samples since the last passed probe have shown. All times are ages of the container.
#[derive(Debug, Default)]
pub(super) struct TrafficHistory {
    /// The segments that each connection with a waiting request had sent at the last sample.
    waiting: BTreeMap<u64, u32>,
    /// When a sample last found that a request had ended, or that none had been waiting.
    last_progress: Duration,
}

impl TrafficHistory {
    pub(super) fn record(&mut self, connections: &[InboundConnection], age: Duration) -> Traffic {
        let waiting = connections.iter().filter(|connection| is_waiting(connection));
        let waiting = waiting.map(|connection| (connection.id, connection.data_segments_sent)).collect();
        let before = std::mem::replace(&mut self.waiting, waiting);
        if before.is_empty() || before.iter().any(|(id, segments)| self.waiting.get(id) != Some(segments)) {
            self.last_progress = age;
        }
        let queue = if self.waiting.is_empty() {
            Queue::Empty
        } else if age < self.last_progress + MAX_SILENCE {
            Queue::Moving
        } else {
            Queue::Stuck
        };
        Traffic { queue, reuse_time: median_reuse_time(connections), ..Traffic::default() }
    }
}

/// A request counts even if its client has given up, because most servers still process it.
fn is_waiting(connection: &InboundConnection) -> bool {
    connection.awaits_response || connection.is_half_closed && !connection.has_server_sent_last
}

/// See [`Traffic::reuse_time`].
fn median_reuse_time(connections: &[InboundConnection]) -> Option<Duration> {
    let open = connections.iter().filter(|connection| connection.awaits_response);
    let mut times: Vec<Duration> = open.map(reuse_time).collect();
    if times.len() < MIN_QUEUE_LENGTH {
        return None;
    }
    times.sort_unstable();
    let median = times[times.len() / 2];
    (median < MAX_SILENCE).then_some(median)
}

/// The time since the response before a connection's waiting request. A proxy's connection does not count, because the
/// proxy sends no further request to a replica that has left load balancing.
fn reuse_time(connection: &InboundConnection) -> Duration {
    if connection.has_responded && !connection.is_from_proxy { connection.response_age } else { Duration::MAX }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(id: u64) -> InboundConnection {
        InboundConnection { id, awaits_response: true, ..Default::default() }
    }

    #[test]
    fn a_queue_is_stuck_once_none_of_its_requests_ends() {
        let abandoned = InboundConnection { id: 2, is_half_closed: true, ..Default::default() };
        let answered = InboundConnection { data_segments_sent: 1, has_responded: true, ..request(3) };
        let mut history = TrafficHistory::default();
        for (second, connections, expected) in [
            (100, &[request(1), request(2)][..], Queue::Moving),
            (109, &[request(2)], Queue::Moving),
            (118, &[request(2), request(3)], Queue::Moving),
            (119, &[abandoned, request(3)], Queue::Stuck),
            (120, &[abandoned, answered], Queue::Moving),
            (121, &[], Queue::Empty),
        ] {
            assert_eq!(history.record(connections, Duration::from_secs(second)).queue, expected, "at {second}");
        }
    }

    #[test]
    fn only_several_clients_that_get_responses_keep_a_container_in_use() {
        let time = Duration::from_secs(3);
        let reused = InboundConnection { has_responded: true, response_age: time, ..request(1) };
        let silent = InboundConnection { response_age: MAX_SILENCE, ..reused };
        let proxy = InboundConnection { is_from_proxy: true, ..reused };
        assert_eq!(median_reuse_time(&[reused, reused, silent]), Some(time));
        for connections in [&[reused][..], &[reused, silent, silent], &[proxy, proxy], &[request(1), request(2)]] {
            assert_eq!(median_reuse_time(connections), None, "{connections:?}");
        }
    }
}
