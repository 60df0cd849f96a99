//! `volume ls`. The table has one row for each volume. The other formats have an entry for each snapshot too.

use std::io::{self, IsTerminal};

use roster_client::now;
use roster_ctl_common::{error::Error, notice};
use roster_model::report::VolumeView;
use roster_views::volume::VolumeDocument;

use crate::{cli::Listing, console::listing::print_listing, render::volumes};

pub(super) fn print(listing: &Listing, mut all: Vec<VolumeView>) -> Result<(), Error> {
    // Default copies get another name every hour, so a script that handles each listed name must not see them.
    if !listing.is_for_people() && !listing.filter.iter().any(|filter| filter.selects_by("copy_of")) {
        all.retain(|view| !is_default_copy(view));
    }
    let mut has_hidden_snapshots = false;
    let table = |selected: &[VolumeView], wide: bool| {
        // A filter such as `copy_of=shop_data` asks for the snapshots themselves.
        let selects_snapshots = !listing.filter.is_empty() && selected.iter().all(|view| view.copy.is_some());
        if wide || selects_snapshots {
            return volumes::table(selected, wide, now());
        }
        has_hidden_snapshots = selected.iter().any(|view| view.copy.is_some() && !is_default_copy(view));
        volumes::summary(selected, &all, now())
    };
    print_listing(listing, all.clone(), |volume| VolumeDocument::from(volume), table)?;
    if has_hidden_snapshots && io::stdout().is_terminal() {
        notice::note("`rctl volume inspect VOLUME` or `-o wide` names the snapshots");
    }
    Ok(())
}

fn is_default_copy(view: &VolumeView) -> bool {
    view.copy.as_ref().is_some_and(|copy| copy.is_default)
}
