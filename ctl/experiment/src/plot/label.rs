//! Label sizing and placement.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

/// Character width at the plots' font size, with a margin because the reader's font is unknown.
const CHAR_WIDTH: f64 = 7.2;

pub(super) fn width(text: &str) -> f64 {
    text.width() as f64 * CHAR_WIDTH
}

/// Truncates the text to fit, keeping its end because that is where image names differ.
pub(super) fn fit(text: &str, room: f64) -> String {
    if width(text) <= room {
        return text.to_owned();
    }
    let letters = (room / CHAR_WIDTH) as usize;
    let mut used = 1;
    let from = text.char_indices().rev().take_while(|(_, c)| {
        used += c.width().unwrap_or(0);
        used <= letters
    });
    match from.last() {
        Some((at, _)) => format!("…{}", &text[at..]),
        None => String::new(),
    }
}

/// The box of a one-line label that starts at x and is vertically centred on y.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct LabelBox {
    pub(super) x: f64,
    pub(super) y: f64,
    pub(super) width: f64,
}

/// Moves labels up until they no longer overlap those below. The lowest ones stay in place.
pub(super) fn apart(mut rooms: Vec<LabelBox>, height: f64) -> Vec<LabelBox> {
    let mut order: Vec<usize> = (0..rooms.len()).collect();
    order.sort_by(|a, b| rooms[*b].y.total_cmp(&rooms[*a].y));
    for (placed, at) in order.iter().enumerate() {
        // Each label already placed, starting with the lowest, may push this one further up.
        for below in &order[..placed] {
            let (below, above) = (rooms[*below], &mut rooms[*at]);
            let beside = above.x >= below.x + below.width || below.x >= above.x + above.width;
            if !beside {
                above.y = above.y.min(below.y - height);
            }
        }
    }
    rooms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_their_end() {
        assert_eq!(fit("shop:2", 100.0), "shop:2");
        assert_eq!(fit("registry/shop:2", 52.0), "…shop:2");
        assert_eq!(fit("shop", 3.0), "");
    }

    #[test]
    fn names_keep_apart() {
        let room = |x, y| LabelBox { x, y, width: 20.0 };
        let rooms = apart(vec![room(0.0, 50.0), room(10.0, 52.0), room(5.0, 40.0), room(40.0, 50.0)], 18.0);
        assert_eq!(rooms, [room(0.0, 34.0), room(10.0, 52.0), room(5.0, 16.0), room(40.0, 50.0)]);
    }
}
