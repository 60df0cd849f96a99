//! Tests of the package, the installer and the scripts in `deploy`.

mod arguments;
mod install;
mod isolate;
mod lab;
mod package;
mod prerequisites;
mod quickstart;
#[path = "../../released/records.rs"]
mod records;
mod release;
mod rotation;
mod settings;
mod timeouts;
mod tutorial;
mod walkthrough;
