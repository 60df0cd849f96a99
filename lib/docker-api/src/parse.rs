//! Turns the JSON bodies of requests into specs. Pure.
//!
//! Clients send every field that they know, most of them empty. An empty field means "not set". A field that is not
//! empty and that no function here reads is refused.

pub mod container;
mod fields;
mod mounts;
pub mod service;

pub use self::fields::Fields;
pub(crate) use self::mounts::volume_spec;
