//! The JSON Lines format that `roster-load --json` writes and rctl reads.

use serde::{Deserialize, Serialize};

use super::{Latency, Second};

/// The share of a CPU above which a generator's thread may be the bottleneck.
pub const SATURATED_GENERATOR: f64 = 0.8;

/// One line for each second in which requests were due, in order, followed by a final line.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Line {
    Second {
        /// 0-based offset from the start.
        second: u64,
        #[serde(flatten)]
        figures: Second,
    },
    End(End),
}

/// The final line: the generator's own metrics, which show how reliable the measurement is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct End {
    /// Always true. Distinguishes this line from the others.
    pub end: bool,
    /// p99 of the delay between a request's due time and its sending, in microseconds.
    pub late: u64,
    /// The histogram of that delay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delays: Option<Latency>,
    /// Fraction of one CPU that the sending thread used.
    pub busy: f64,
    /// Successful responses that arrived while requests were still being sent.
    #[serde(default)]
    pub completed: u64,
    /// The same for each second, by the time of their arrival.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub completions: Vec<u64>,
    /// Peak number of open connections.
    pub connections: u64,
    /// Why the generator, rather than the service, may have been the bottleneck.
    pub limited: Option<String>,
}

#[cfg(test)]
mod tests {
    use hdrhistogram::Histogram;

    use super::*;

    #[test]
    fn lines_round_trip() {
        let mut latency = Histogram::new_with_bounds(1, 60_000_000, 3).unwrap();
        latency.record(1234).unwrap();
        let errors = [("timeout".to_owned(), 1), ("status 503".to_owned(), 3)].into();
        let second =
            Line::Second { second: 4, figures: Second { sent: 5, errors, latency: latency.into(), failing: None } };
        let text = serde_json::to_string(&second).unwrap();
        assert!(
            text.starts_with(r#"{"second":4,"sent":5,"errors":{"status 503":3,"timeout":1},"latency":""#),
            "{text}"
        );
        assert_eq!(serde_json::from_str::<Line>(&text).unwrap(), second);

        let end = Line::End(End {
            end: true,
            late: 80,
            delays: None,
            busy: 0.43,
            completed: 7,
            completions: Vec::new(),
            connections: 12,
            limited: None,
        });
        let text = serde_json::to_string(&end).unwrap();
        assert_eq!(text, r#"{"end":true,"late":80,"busy":0.43,"completed":7,"connections":12,"limited":null}"#);
        assert_eq!(serde_json::from_str::<Line>(&text).unwrap(), end);
    }
}
