//! Responses to users' requests.

use roster_proto::wire::{self, answer_part};
use tokio::sync::mpsc;

/// Number of response parts buffered between the producer and the stream. Small, because a part may be thousands of
/// lines and every request may have a slow reader.
pub(super) const ANSWER_PARTS: usize = 2;

pub(super) type Answer = mpsc::Sender<wire::AnswerPart>;

pub(super) fn part(part: answer_part::Part) -> wire::AnswerPart {
    wire::AnswerPart { part: Some(part) }
}
