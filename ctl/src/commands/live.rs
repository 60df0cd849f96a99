//! Interactive sessions with containers: `exec`, `run`, `attach`, `debug` and `cp`.

mod attach;
mod attend;
mod copy;
mod debug;
mod edited_sources;
mod exec;
mod output;
mod run;
mod session;
mod streams;

pub(super) use self::{
    attach::run as attach,
    attend::{Attachment, Ending, attend},
    copy::run as copy,
    debug::run as debug,
    exec::{must_be_at_terminal, run as exec},
    output::{output, output_tail},
    run::run,
};
