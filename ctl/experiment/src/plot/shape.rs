//! A marker shape for each style, for readers who cannot distinguish the colours.

use super::{STYLES, Style};

/// The SVG path of a marker with this radius, centred on (x, y). When the colours repeat, they are paired with
/// different shapes.
pub(super) fn path(style: Style, x: f64, y: f64, radius: f64) -> String {
    let corners: &[(f64, f64)] = match (style + style / STYLES) % STYLES {
        0 => {
            let (left, r) = (x - radius, radius);
            return format!("M{left:.1} {y:.1}a{r} {r} 0 1 0 {d} 0a{r} {r} 0 1 0 -{d} 0z", d = 2.0 * r);
        }
        1 => &[(-0.9, -0.9), (0.9, -0.9), (0.9, 0.9), (-0.9, 0.9)],
        2 => &[(0.0, -1.2), (1.15, 0.85), (-1.15, 0.85)],
        3 => &[(0.0, -1.3), (1.3, 0.0), (0.0, 1.3), (-1.3, 0.0)],
        4 => &[(0.0, 1.2), (1.15, -0.85), (-1.15, -0.85)],
        5 => &[
            (-0.4, -1.2),
            (0.4, -1.2),
            (0.4, -0.4),
            (1.2, -0.4),
            (1.2, 0.4),
            (0.4, 0.4),
            (0.4, 1.2),
            (-0.4, 1.2),
            (-0.4, 0.4),
            (-1.2, 0.4),
            (-1.2, -0.4),
            (-0.4, -0.4),
        ],
        6 => &[(-1.2, 0.0), (-0.6, -1.05), (0.6, -1.05), (1.2, 0.0), (0.6, 1.05), (-0.6, 1.05)],
        _ => &[(-1.3, -0.6), (1.3, -0.6), (1.3, 0.6), (-1.3, 0.6)],
    };
    let places = corners.iter().map(|(across, down)| format!("{:.1} {:.1}", x + across * radius, y + down * radius));
    format!("M{}z", places.collect::<Vec<_>>().join("L"))
}
