//! `roster-shim`: see the library of that name. Its program is this package's, so that whoever builds or installs the agent
//! has it beside that.

#![no_main]

use std::ffi::{c_char, c_int};

#[unsafe(no_mangle)]
pub extern "C" fn main(_count: c_int, _arguments: *const *const c_char) -> c_int {
    roster_runtime::startup::run(roster_shim::main)
}
