//! What successive samples of a container's sockets say about each connection. Pure.

use std::{collections::BTreeMap, time::Duration};

use roster_agent_network::{InboundConnection, MIN_REQUEST_BYTES};

/// A response that pauses for this long is an idle stream, such as an event stream.
const IDLE_STREAM_PAUSE: Duration = Duration::from_secs(5);

/// The open connections, by ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Connections(BTreeMap<u64, Connection>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Connection {
    pub(super) sample: InboundConnection,
    /// It has been busy since the stop was requested: with one request if it is a proxy's, or else without a gap.
    pub(super) is_earlier: bool,
    /// The server has sent data since the last request.
    has_response: bool,
    /// The pause before that response's latest data. With it, a heartbeat does not make an idle stream active.
    last_pause: Duration,
}

impl Connections {
    /// Records the samples, and forgets the connections that have closed.
    pub(super) fn update(&mut self, samples: Vec<InboundConnection>) {
        let mut before = std::mem::take(&mut self.0);
        for sample in samples {
            let mut connection = before.remove(&sample.id).unwrap_or_default();
            connection.update(sample);
            self.0.insert(sample.id, connection);
        }
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Connection> {
        self.0.values_mut()
    }
}

impl Connection {
    fn update(&mut self, sample: InboundConnection) {
        let previous = std::mem::replace(&mut self.sample, sample);
        if sample.data_segments_sent != previous.data_segments_sent {
            self.last_pause = if self.has_response { previous.response_age } else { Duration::ZERO };
            self.has_response = true;
        }
        if sample.bytes_received.saturating_sub(previous.bytes_received) >= MIN_REQUEST_BYTES {
            // Data before any response belongs to the same request, as in an upload.
            if sample.is_from_proxy && self.has_response {
                self.is_earlier = false;
            }
            (self.has_response, self.last_pause) = (false, Duration::ZERO);
        }
        self.has_response |= sample.has_server_sent_last;
    }

    pub(super) fn is_idle_stream(&self) -> bool {
        let pause = self.sample.response_age.max(self.last_pause);
        self.sample.is_from_proxy && self.has_response && !self.sample.is_sending && pause >= IDLE_STREAM_PAUSE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy)]
    enum Event {
        Client(u64),
        Server,
        Pause(u64),
    }
    use Event::{Client, Pause, Server};

    /// A proxy's connection that had a request when the stop was requested, and is sampled after each event.
    fn after(events: &[Event]) -> Connection {
        let mut sample = InboundConnection { is_from_proxy: true, bytes_received: 100, ..Default::default() };
        let mut connection = Connection { is_earlier: true, ..Default::default() };
        connection.update(sample);
        for event in events {
            match *event {
                Client(bytes) => {
                    sample.bytes_received += bytes;
                    sample.has_server_sent_last = false;
                }
                Server => {
                    sample.data_segments_sent += 1;
                    (sample.has_server_sent_last, sample.response_age) = (true, Duration::ZERO);
                }
                Pause(seconds) => sample.response_age += Duration::from_secs(seconds),
            }
            connection.update(sample);
        }
        connection
    }

    #[test]
    fn only_a_response_that_pauses_is_an_idle_stream() {
        for (case, events, expected) in [
            ("a silent event stream", &[Server, Pause(5)][..], true),
            ("a heartbeat", &[Server, Pause(15), Server], true),
            ("a ping and its reply", &[Server, Pause(20), Server, Client(10)], true),
            ("a slow request", &[Pause(60)], false),
            ("the start of a slow response", &[Pause(60), Server], false),
            ("a slow request on a reused connection", &[Server, Client(100), Pause(60)], false),
            ("an upload with a short last chunk", &[Server, Client(100), Client(5), Pause(60)], false),
            ("a streamed response", &[Server, Pause(4), Server, Pause(4)], false),
            ("a response that continues", &[Server, Pause(9), Server, Pause(1), Server], false),
        ] {
            assert_eq!(after(events).is_idle_stream(), expected, "{case}");
        }
    }

    #[test]
    fn an_earlier_request_ends_with_the_next_one() {
        assert!(after(&[Client(1000), Client(1000), Server]).is_earlier, "an upload");
        assert!(after(&[Server, Client(10)]).is_earlier, "the reply to a ping");
        assert!(!after(&[Server, Client(100)]).is_earlier);
    }
}
