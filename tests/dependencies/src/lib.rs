//! Has no code. Its manifest lists every third-party dependency of the workspace, with all features in use.
//!
//! Cargo enables only the features that the selected packages ask for, so `cargo test -p CRATE` would compile many
//! dependencies again after a build of the workspace. Every crate has this one as a dev-dependency, which gives all of
//! their tests the same features. A test in `tests/tests/layout` keeps the list complete.
