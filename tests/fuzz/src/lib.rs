//! Helpers shared by the fuzz targets: a private file system, and a generator of plausible archives.

pub mod archive;
mod place;

pub use self::place::Place;
