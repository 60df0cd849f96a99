//! The timing and the client that `mistakes` and `correct-updates` share.

use std::{io, time::Duration};

use roster_tests::clients::get;

use super::sandbox::ADDRESS;

/// Not 8080: a pod's sandbox container has the same image, and serves there.
pub(super) const CONTAINER_PORT: u16 = 8088;
/// Longer than every system's period for judging new replicas.
pub(super) const BEFORE_UPDATE: Duration = Duration::from_secs(15);
/// The updates are independent, and should not compete for the CPUs.
pub(super) const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// Round robin takes each of these to another replica.
const REQUESTS: usize = 4;

/// Requests the status page from every replica. A wrong response is an error of the kind `Other`.
pub(super) fn check_responses(port: u16, accepted: &[&str]) -> io::Result<()> {
    for _ in 0..REQUESTS {
        let response = get(ADDRESS, port, "/cgi-bin/status")?;
        if !accepted.contains(&response.as_str()) {
            return Err(io::Error::other(format!("answered {response:?}")));
        }
    }
    Ok(())
}
