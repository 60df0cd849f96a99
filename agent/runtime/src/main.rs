//! `roster-runtime`: see [`roster_runtime::cli`].

#![no_main]

use std::ffi::{c_char, c_int};

#[unsafe(no_mangle)]
pub extern "C" fn main(_count: c_int, _arguments: *const *const c_char) -> c_int {
    roster_runtime::startup::run(roster_runtime::cli::main)
}
