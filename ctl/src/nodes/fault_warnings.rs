//! Warns about active faults in the output of other commands.

use roster_client::{all, now};
use roster_ctl_common::error::Error;
use roster_model::fault::Fault;
use roster_proto::wire;

use crate::{cli::Listing, render::fault};

/// After a table, warns about active faults, which may explain its content.
pub(crate) fn warn(listing: &Listing, faults: Vec<wire::Fault>) -> Result<(), Error> {
    if listing.is_for_people() {
        let faults: Vec<Fault> = all(faults)?;
        anstream::eprint!("{}", fault::warnings(&faults, now()));
    }
    Ok(())
}
