//! Shows the progress of downloads while a command waits for them.

use std::time::Duration;

use roster_client::{Client, diagnosis, now};
use roster_ctl_common::error::Error;

use crate::render::progress::Progress;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs `work`, during which nodes may download these images.
pub(crate) async fn during<T>(client: &Client, images: &[String], work: impl Future<Output = T>) -> Result<T, Error> {
    let mut progress = Progress::on_stderr();
    let show = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            progress.set_downloads(&diagnosis::downloads(client, images).await);
            if let Err(error) = progress.draw(&[], &[], None, now()) {
                return error;
            }
        }
    };
    let result = tokio::select! {
        result = work => Ok(result),
        error = show, if !images.is_empty() => Err(error),
    };
    progress.erase().and(result).map_err(|error| Error::io("cannot write to the terminal", error))
}
