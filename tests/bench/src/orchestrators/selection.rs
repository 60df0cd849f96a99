//! The cases that `--case` selects.

use super::sandbox::Result;

/// The names of cases. Without any, all are selected.
#[derive(Clone, Copy, Debug)]
pub struct Selection<'a>(pub &'a [String]);

impl Selection<'_> {
    /// Fails if a selected name is not among `cases`.
    pub(crate) fn filter<C>(
        self,
        cases: impl IntoIterator<Item = C>,
        name_of: impl Fn(&C) -> &'static str,
    ) -> Result<Vec<C>> {
        let mut cases = Vec::from_iter(cases);
        let names: Vec<&str> = cases.iter().map(&name_of).collect();
        if let Some(unknown) = self.0.iter().find(|name| !names.contains(&name.as_str())) {
            return Err(format!("there is no case {unknown:?}: choose from {names:?}").into());
        }
        if !self.0.is_empty() {
            cases.retain(|case| self.0.iter().any(|name| name == name_of(case)));
        }
        Ok(cases)
    }
}
