//! Interactive sessions with containers: `exec`, `run`, `attach`, `debug` and `cp`.

mod attach;
mod copy;
mod debug;
mod exec;
mod output;
mod run;
mod session;

pub(super) use self::{
    attach::run as attach, copy::run as copy, debug::run as debug, exec::run as exec, output::output, run::run,
};
