//! Plots as data, and as SVG that follows the page's colours.

mod draw;
mod label;
mod scale;
mod shape;
#[cfg(test)]
mod tests;

pub(crate) use self::{draw::draw, scale::Scale};

/// Colours and shapes: what has the same style is the same thing.
pub(crate) type Style = usize;
/// As many as the style sheet has colours, and [`draw`] has shapes.
pub(crate) const STYLES: usize = 8;

#[derive(Clone, Debug)]
pub(crate) struct Plot {
    /// Read out in place of the picture.
    pub(crate) title: String,
    pub(crate) x: Axis,
    pub(crate) y: Axis,
    /// The later ones lie above.
    pub(crate) marks: Vec<Mark>,
    /// What the styles mean, written beside the ends of lines where there is room, else above.
    pub(crate) names: Vec<Name>,
    pub(crate) low: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Axis {
    pub(crate) name: String,
    pub(crate) scale: Scale,
    pub(crate) ticks: Vec<(f64, String)>,
}

#[derive(Clone, Debug)]
pub(crate) struct Name {
    pub(crate) style: Style,
    pub(crate) text: String,
    /// Where its line ends.
    pub(crate) at: (f64, f64),
}

#[derive(Clone, Debug)]
pub(crate) enum Mark {
    /// x, and from where to where.
    Band { style: Style, points: Vec<(f64, f64, f64)> },
    /// A gap for each None.
    Line { style: Style, points: Vec<Option<(f64, f64)>> },
    /// Something measured: a run, or the median of several with its interval.
    Point { style: Style, at: (f64, f64), kind: Point, aside: f64 },
    /// A height that has a meaning.
    Level { y: f64, text: String },
    /// Something that happened.
    Moment { x: f64, text: String },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Point {
    Run,
    /// Left out of all that is computed.
    Doubtful,
    Median(Option<(f64, f64)>),
}
