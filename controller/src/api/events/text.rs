//! The message that users see for an event. Pure.
//!
//! A stored message cannot be improved, because controllers of different releases must derive the same state from the
//! same log. So messages are rendered from the event's fields, and the stored one supplies only what has no field.

use roster_model::{
    cause::StopReason,
    event::Action,
    report::{Event, Subject},
};

pub(super) fn message(event: &Event) -> String {
    event.action.and_then(|action| render(event, action)).unwrap_or_else(|| event.message.clone())
}

/// `None`: the stored message is shown.
fn render(event: &Event, action: Action) -> Option<String> {
    let stored = &event.message;
    Some(match (&event.subject, action) {
        // A plain container's name is not in the subject.
        (Subject::Task { .. }, _) => format!("{} {}", stored.split_once(' ')?.0, task_predicate(event, action)?),
        (Subject::Node { node }, Action::Fence) if event.user.is_some() => {
            format!("node {node} is fenced: its host is confirmed to be off")
        }
        (Subject::Node { node }, Action::Fence) => format!("every lease of node {node} has expired"),
        (Subject::Service { service }, Action::Run) => {
            format!("{service} runs once, for {}", stored.split_once(" once, for ")?.1)
        }
        (Subject::Service { service }, Action::Skip) => {
            let (due, _) = stored.split_once(" leaves out the run of ")?.1.split_once(": ")?;
            format!("{service} skips the run of {due}: the previous run is still active")
        }
        (Subject::Service { service }, Action::Rollback) => {
            format!("{service} is rolled back because {}", stored.split_once(" is rolled back, for ")?.1)
        }
        (Subject::Controller { .. }, Action::Remove) => {
            format!("{} is being removed", stored.strip_suffix(" is to leave")?)
        }
        (Subject::Controller { .. }, Action::Update) => {
            let (controller, role) = stored.split_once(" is to be ")?;
            format!("{controller} becomes {role}")
        }
        (_, Action::Lost) => format!("{} is lost with its nodes", stored.strip_suffix(" is given up with its nodes")?),
        _ => format!("{}: its time has expired", stored.strip_suffix(": its time has run out")?),
    })
}

fn task_predicate(event: &Event, action: Action) -> Option<String> {
    let (is_request, node) = (event.user.is_some(), event.node.as_ref());
    Some(match (action, event.message.split_once(": ")) {
        (Action::Stop, Some((_, reason))) => format!("is being stopped: {}", stop_reason(reason)),
        (Action::Stop, None) => format!("is stopped on {}", node?),
        (Action::Restart, _) if is_request => "is being restarted".to_owned(),
        (Action::Pause, _) if is_request => "is being paused".to_owned(),
        (Action::Pause, _) => format!("is paused on {}", node?),
        (Action::Resume, _) if is_request => "is being resumed".to_owned(),
        (Action::Resume, _) => format!("is resumed on {}", node?),
        (Action::Lost, _) => "is lost with its node".to_owned(),
        _ => return None,
    })
}

fn stop_reason(stored: &str) -> String {
    match stored {
        "a newer spec takes its place" => StopReason::Updated.to_string(),
        "it was to be restarted" => StopReason::Restarted.to_string(),
        "the slot moved to another node" => StopReason::Moved.to_string(),
        other => other.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use roster_model::{id::Version, time::Timestamp};

    use super::*;

    #[test]
    fn fields_decide_the_message_and_other_text_is_unchanged() {
        let shown = |action, user: Option<&str>, stored: &str| {
            let event =
                Event::new(Version(1), Timestamp(1), Subject::Node { node: "h2".parse().unwrap() }, stored.to_owned());
            message(&Event { action: Some(action), user: user.map(str::to_owned), ..event })
        };
        assert_eq!(shown(Action::Fence, Some("ann"), "stored"), "node h2 is fenced: its host is confirmed to be off");
        assert_eq!(shown(Action::Fence, None, "stored"), "every lease of node h2 has expired");
        let label = "node h2 has the label note=toner has run out";
        assert_eq!(shown(Action::Update, None, label), label);
    }

    #[test]
    fn skipped_runs_and_rollbacks_are_reworded() {
        for (action, stored, shown) in [
            (Action::Rollback, "a/b is rolled back, for b.1 failed", "a/b is rolled back because b.1 failed"),
            (
                Action::Skip,
                "a/b leaves out the run of 03:00: the last one still goes on",
                "a/b skips the run of 03:00: the previous run is still active",
            ),
        ] {
            let subject = Subject::Service { service: "a/b".parse().unwrap() };
            let event = Event::new(Version(1), Timestamp(1), subject, stored.to_owned());
            assert_eq!(message(&Event { action: Some(action), ..event }), shown);
        }
    }
}
