//! `roster-shim`: see the library of that name. The binary belongs to this package, so that building or installing the
//! agent also puts the shim next to it.

#![no_main]

use std::ffi::{c_char, c_int};

#[unsafe(no_mangle)]
pub extern "C" fn main(_count: c_int, _arguments: *const *const c_char) -> c_int {
    roster_runtime::startup::run(roster_shim::main)
}
