//! Applies a single instruction to an image's settings, for `commit --change` and `import --change`.

use crate::{Graph, Options, ProblemKind, Settings, StageState, parse};

/// The settings after `instruction`, whose variables are those of `settings`. Its effect on files, if any, is ignored.
pub fn apply_change(settings: Settings, instruction: &str) -> Result<Settings, ProblemKind> {
    // Triggers belong to the images that are built from this one.
    let (on_build, base) = (settings.on_build.clone(), Settings { on_build: Vec::new(), ..settings });
    let steps = parse(&format!("FROM scratch\n{instruction}"))
        .and_then(|file| Graph::new(file, Options::default())?.steps(0, StageState::from_image(base)))
        .map_err(|problem| problem.kind)?;
    Ok(Settings { on_build, ..steps.state.settings })
}
