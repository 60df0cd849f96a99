//! Formats build events as Docker's classic builder does, because clients of the Docker API parse its `Step` lines.
//! Does no I/O.
//!
//! A node reports only the steps that change files. The instructions before such a step are printed with it, and the
//! rest when the image is complete.

use roster_dockerfile::Dockerfile;
use roster_proto::wire::{self, build_event::Event};

#[derive(Debug)]
pub(super) struct Classic {
    /// The instructions that have not been printed yet.
    pending: Vec<Step>,
    count: usize,
    /// The stages that are known to be built.
    built: Vec<String>,
}

#[derive(Debug)]
struct Step {
    number: usize,
    /// As the node names the stage. `None` for an ARG before the first FROM.
    stage: Option<String>,
    text: String,
}

impl Classic {
    /// `target`: empty for the last stage.
    pub(super) fn new(file: &Dockerfile, target: &str) -> Self {
        let with = |separator: &str, value: &Option<String>| {
            value.as_ref().map(|value| format!("{separator}{value}")).unwrap_or_default()
        };
        let globals = file.globals.iter().map(|arg| (None, format!("ARG {}{}", arg.name, with("=", &arg.default))));
        let (mut steps, mut last): (Vec<_>, _) = (globals.collect(), String::new());
        for (index, stage) in file.stages.iter().enumerate() {
            last = stage.name.clone().unwrap_or_else(|| format!("stage-{index}"));
            steps.push((Some(last.clone()), format!("FROM {}{}", stage.base, with(" AS ", &stage.name))));
            steps.extend(stage.instructions.iter().map(|located| (Some(last.clone()), located.text.clone())));
            if last.eq_ignore_ascii_case(target) {
                break;
            }
        }
        let pending: Vec<Step> =
            steps.into_iter().zip(1..).map(|((stage, text), number)| Step { number, stage, text }).collect();
        Self { count: pending.len(), pending, built: vec![last] }
    }

    /// Returns the text to print for an event.
    pub(super) fn format(&mut self, event: &Event) -> String {
        match event {
            Event::Begun(wire::BuildStep { stage, text, .. }) => {
                let found = self.pending.iter().find(|step| step.stage.as_ref() == Some(stage) && step.text == *text);
                // A pull, or an ONBUILD instruction of the base image.
                let Some(number) = found.map(|step| step.number) else { return format!(" ---> {text}\n") };
                self.built.push(stage.clone());
                self.print(|step| step.number <= number && step.stage.as_ref().is_none_or(|own| own == stage))
            }
            Event::Output(output) => String::from_utf8_lossy(&output.data).lines().flat_map(|it| [it, "\n"]).collect(),
            Event::Ended(wire::BuildStepEnd { cached: true, .. }) => " ---> Using cache\n".to_owned(),
            Event::Result(_) => {
                let built = std::mem::take(&mut self.built);
                self.print(|step| step.stage.as_ref().is_none_or(|stage| built.contains(stage)))
            }
            Event::Ended(_) | Event::WantsContext(_) | Event::Question(_) | Event::Failed(_) => String::new(),
        }
    }

    fn print(&mut self, is_due: impl Fn(&Step) -> bool) -> String {
        let due = self.pending.extract_if(.., |step| is_due(step));
        due.map(|step| format!("Step {}/{} : {}\n", step.number, self.count, step.text)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_instruction_of_the_built_stages_is_a_numbered_step() {
        let text = "ARG V=1\nFROM a AS unused\nRUN make\nFROM b\nENV A=1\nRUN make\nCMD run\nFROM c AS later\n";
        let mut classic = Classic::new(&roster_dockerfile::parse(text).unwrap(), "stage-1");
        let begun = |stage: &str, text: &str| {
            Event::Begun(wire::BuildStep { stage: stage.into(), text: text.into(), ..Default::default() })
        };
        let events = [
            begun("", "pulling b"),
            begun("stage-1", "RUN make"),
            Event::Output(wire::BuildOutput { id: 0, data: "made".into() }),
            Event::Ended(wire::BuildStepEnd { cached: true, ..Default::default() }),
            Event::Result(Default::default()),
        ];
        assert_eq!(
            events.iter().map(|event| classic.format(event)).collect::<String>(),
            " ---> pulling b\nStep 1/7 : ARG V=1\nStep 4/7 : FROM b\nStep 5/7 : ENV A=1\nStep 6/7 : RUN make\nmade\n \
             ---> Using cache\nStep 7/7 : CMD run\n"
        );
    }
}
