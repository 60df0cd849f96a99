//! Clusters of released programs are upgraded to the current ones while in use. `tests/upgrade` builds the released
//! programs, and passes their directory in `ROSTER_RELEASED_BIN`.

mod hosts;
mod load;
mod rolling;
mod several_releases;
mod stored_data;
