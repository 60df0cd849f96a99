//! The manual in `docs`: its links, its index, and the pages that are generated from the programs' help.

mod links;
mod references;
