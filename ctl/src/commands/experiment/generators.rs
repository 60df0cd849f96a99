//! The load generators: one on each node that is reserved for them.

use std::time::Duration;

use futures::future::try_join_all;
use jiff::Timestamp;
use roster_client::{Client, ConnectOptions, Transport, all, lookup};
use roster_compose::experiment::Http;
use roster_experiment::{
    Second,
    line::{End, Line},
    merged,
};
use roster_model::task::Task;
use roster_proto::wire::{self, live_client::LiveClient};

use super::cells::GENERATORS;
use crate::{commands::live, error::Error};

/// The program's path in the image that rctl builds.
pub(super) const PROGRAM: &str = "/roster-load";

pub(super) struct Generators {
    client: LiveClient<Transport>,
    tasks: Vec<Task>,
    /// The arguments common to all steps.
    arguments: Vec<String>,
}

/// The measurements of one period at one rate, merged over all generators.
#[derive(Debug)]
pub(super) struct Measured {
    pub(super) rate: f64,
    pub(super) begun: Timestamp,
    pub(super) seconds: Vec<Second>,
    pub(super) late: u64,
    pub(super) busy: f64,
    /// Why a generator, not the service, may have been the bottleneck.
    pub(super) limited: Option<String>,
}

impl Generators {
    pub(super) async fn find(
        client: &Client,
        options: &ConnectOptions,
        stack: &str,
        http: &Http,
    ) -> Result<Self, Error> {
        let filter = lookup::by_service(&format!("{stack}/{GENERATORS}"));
        let request = wire::ListTasksRequest { filter: Some(filter), all: false };
        let tasks: Vec<Task> = all(roster_client::tasks(client, request).await?.tasks)?;
        let tasks: Vec<Task> = tasks.into_iter().filter(Task::is_up).collect();
        if tasks.is_empty() {
            return Err(Error::Refused(
                "no generator is running: `rctl node ls` shows whether its nodes are Ready".to_owned(),
            ));
        }
        Ok(Self { client: roster_client::live(options).await?, tasks, arguments: arguments(http) })
    }

    /// Runs all generators concurrently, each with an equal share of the rate.
    pub(super) async fn send(&self, rate: f64, length: Duration, seed: u64) -> Result<Measured, Error> {
        let begun = Timestamp::now();
        let part = rate / self.tasks.len() as f64;
        let sending = self.tasks.iter().zip(seed..).map(|(task, seed)| {
            let fixed = [format!("--rate={part}"), format!("--for={}ms", length.as_millis()), format!("--seed={seed}")];
            let words = [self.arguments.clone(), fixed.to_vec()].concat();
            live::output(self.client.clone(), task.id.to_string(), words)
        });
        let answers = try_join_all(sending).await?;
        let mut seconds = Vec::new();
        let mut ends = Vec::new();
        for (answer, task) in answers.iter().zip(&self.tasks) {
            // A generator also fails if no request got a response, but that is still a valid measurement.
            let (its, end) = parse(&answer.stdout).ok_or_else(|| {
                let unreadable = || format!("cannot read what {} measured", task.name());
                Error::Refused(answer.failure.clone().unwrap_or_else(unreadable))
            })?;
            seconds.push(its);
            ends.push((end, task));
        }
        let limited = ends.iter().find_map(|(end, task)| {
            let node = task.node.as_ref().map(ToString::to_string).unwrap_or_default();
            Some(format!("the generator on {node} was the bottleneck: {}", end.limited.as_ref()?))
        });
        Ok(Measured {
            rate,
            begun,
            seconds: merged(&seconds),
            late: ends.iter().map(|(end, _)| end.late).max().unwrap_or_default(),
            busy: ends.iter().map(|(end, _)| end.busy).fold(0.0, f64::max),
            limited,
        })
    }
}

fn arguments(http: &Http) -> Vec<String> {
    let mut words = vec![PROGRAM.to_owned(), http.url.clone(), "--json".to_owned()];
    words.extend(http.method.iter().map(|method| format!("--method={method}")));
    words.extend(http.headers.iter().map(|(name, value)| format!("--header={name}: {value}")));
    words.extend(http.body.iter().map(|body| format!("--body={body}")));
    words
}

fn parse(answer: &[u8]) -> Option<(Vec<Second>, End)> {
    let mut seconds = Vec::new();
    for line in answer.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        match serde_json::from_slice(line).ok()? {
            Line::Second { figures, .. } => seconds.push(figures),
            Line::End(end) => return Some((seconds, end)),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_without_an_end_line_is_rejected() {
        let end = r#"{"end":true,"late":80,"busy":0.4,"connections":12,"limited":null}"#;
        assert!(
            parse(format!("{end}\n").as_bytes()).is_some_and(|(seconds, end)| seconds.is_empty() && end.late == 80)
        );
        assert!(parse(b"").is_none() && parse(b"hello\n").is_none());
    }
}
