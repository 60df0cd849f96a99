//! Reports resource usage to the controller every second, once it has asked for it.

use std::{convert::Infallible, sync::Arc, time::Duration};

use roster_proto::wire::{self, agent_message};
use tokio::{
    sync::{mpsc, watch},
    time::MissedTickBehavior,
};

use super::handlers::Handlers;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Runs for the duration of the session. `None` in `measure`: the controller has not asked, and may be of a release
/// that never does.
pub(super) async fn keep<S: Handlers>(
    services: Arc<S>,
    mut measure: watch::Receiver<Option<wire::Measure>>,
    outbox: mpsc::Sender<wire::AgentMessage>,
) -> Infallible {
    let mut ticks = tokio::time::interval(REPORT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let asked = measure.wait_for(Option::is_some).await.map(|asked| asked.clone().unwrap_or_default());
        let Ok(asked) = asked else { std::future::pending().await };
        ticks.tick().await;
        let message = Some(agent_message::Message::Figures(services.figures(&asked).await));
        // The stream's reader also notices that the session has ended.
        if outbox.send(wire::AgentMessage { message }).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
