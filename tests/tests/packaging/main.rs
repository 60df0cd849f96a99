//! Tests of the package, the installer and the scripts in `deploy`.

mod arguments;
#[path = "../../released/contracts.rs"]
mod contracts;
mod install;
mod isolate;
mod lab;
mod package;
mod prerequisites;
mod quickstart;
mod release;
mod rotation;
mod settings;
mod timeouts;
mod tutorial;
mod walkthrough;
