//! A plot as plain data: stacked panels of layers that share a horizontal axis, with lanes of intervals above them.
//! `render` draws it.

use super::axis::Axis;
use super::theme::FINE;

pub(crate) use super::theme::Colour;

/// A plot. It is drawn at two widths from the same data.
#[derive(Clone, Debug)]
pub(crate) struct Sheet {
    /// The file name, without extension.
    pub name: String,
    /// Heading.
    pub title: String,
    /// One or two sentences on how to read the plot.
    pub caption: String,
    pub(super) x: Axis,
    pub(super) lanes: Vec<Lane>,
    pub(super) moments: Vec<Moment>,
    pub(super) panels: Vec<Panel>,
}

/// A row of intervals above the panels; each shades the panels below it.
#[derive(Clone, Debug)]
pub(crate) struct Lane {
    /// The name shown left of the row.
    pub name: String,
    /// The colour of bars and shades.
    pub colour: Colour,
    /// The intervals.
    pub bars: Vec<Bar>,
}

/// An interval on the horizontal axis.
#[derive(Clone, Debug)]
pub(crate) struct Bar {
    /// The start.
    pub from: f64,
    /// The end.
    pub to: f64,
    /// The label. If it does not fit, only the part before the first colon is shown.
    pub label: String,
}

/// A position on the horizontal axis, shown as a line through all panels.
#[derive(Clone, Debug)]
pub(crate) struct Moment {
    /// The position.
    pub at: f64,
    /// The label above the line. Labels that are too close to each other are joined.
    pub label: String,
}

/// A vertical axis and what is drawn over it.
#[derive(Clone, Debug)]
pub(crate) struct Panel {
    pub(super) y: Axis,
    pub(super) height: i32,
    pub(super) layers: Vec<Layer>,
    pub(super) thresholds: Vec<(f64, String)>,
    pub(super) notes: Vec<(f64, f64, String)>,
    pub(super) tips: Vec<(f64, f64, String)>,
}

/// Points that share a style.
#[derive(Clone, Debug)]
pub(crate) struct Layer {
    pub(super) shape: Shape,
    pub(super) colour: Colour,
    pub(super) opacity: f64,
    pub(super) key: Option<String>,
    pub(super) points: Vec<(f64, f64)>,
    /// The upper edge of a band, at each point.
    pub(super) upper: Vec<f64>,
}

/// How points are drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Line { width: i32, dashed: bool },
    Band,
    Marks { mark: Mark, size: i32 },
}

/// Shape of a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// A filled circle.
    Dot,
    /// An open circle.
    Ring,
    /// A filled square.
    Square,
    /// An open square.
    Frame,
    /// A triangle.
    Triangle,
    /// Two crossing lines.
    Cross,
}

impl Mark {
    /// The marks for successive layers, matching [`Colour::SERIES`].
    pub(crate) const SERIES: [Self; 4] = [Self::Dot, Self::Square, Self::Triangle, Self::Ring];

    /// The open mark that goes with a filled one.
    #[must_use]
    pub(crate) const fn open(self) -> Self {
        match self {
            Self::Dot | Self::Ring => Self::Ring,
            Self::Square | Self::Frame => Self::Frame,
            Self::Triangle | Self::Cross => Self::Cross,
        }
    }
}

/// Converts points to a step function, in which a value holds until the next point.
pub(super) fn stairs(points: &[(f64, f64)]) -> Vec<(f64, f64)> {
    let mut path = Vec::with_capacity(2 * points.len());
    for &[(x, y), (next_x, _)] in points.array_windows() {
        path.extend([(x, y), (next_x, y)]);
    }
    path.extend(points.last());
    path
}

impl Layer {
    fn new(shape: Shape, points: Vec<(f64, f64)>, colour: Colour) -> Self {
        Self { shape, colour, opacity: 1.0, key: None, points, upper: Vec::new() }
    }

    /// Points joined by straight lines.
    #[must_use]
    pub(crate) fn line(points: Vec<(f64, f64)>, colour: Colour) -> Self {
        Self::new(Shape::Line { width: 2 * FINE, dashed: false }, points, colour)
    }

    /// Points joined by steps: a value holds until the next point.
    #[must_use]
    pub(crate) fn steps(points: &[(f64, f64)], colour: Colour) -> Self {
        Self::line(stairs(points), colour)
    }

    /// The area between two curves, given as (x, lower, upper).
    #[must_use]
    pub(crate) fn band(points: &[(f64, f64, f64)], colour: Colour) -> Self {
        let lower = points.iter().map(|(x, low, _)| (*x, *low)).collect();
        let upper = points.iter().map(|(.., high)| *high).collect();
        Self { upper, opacity: 0.22, ..Self::new(Shape::Band, lower, colour) }
    }

    /// A mark at each point: a dot, unless [`Layer::shaped`] selects another.
    #[must_use]
    pub(crate) fn marks(points: Vec<(f64, f64)>, colour: Colour) -> Self {
        Self::new(Shape::Marks { mark: Mark::Dot, size: 2 * FINE }, points, colour)
    }

    /// Sets the mark.
    #[must_use]
    pub(crate) fn shaped(mut self, wanted: Mark) -> Self {
        if let Shape::Marks { mark, .. } = &mut self.shape {
            *mark = wanted;
        }
        self
    }

    /// Makes the line dashed.
    #[must_use]
    pub(crate) fn dashed(mut self) -> Self {
        if let Shape::Line { dashed, .. } = &mut self.shape {
            *dashed = true;
        }
        self
    }

    /// Uses thin lines and small marks, for dense layers.
    #[must_use]
    pub(crate) fn small(mut self) -> Self {
        match &mut self.shape {
            Shape::Line { width, .. } => *width = FINE,
            Shape::Marks { size, .. } => *size = FINE + 1,
            Shape::Band => {}
        }
        self
    }

    /// Uses thick lines and large marks, for emphasis.
    #[must_use]
    pub(crate) fn large(mut self) -> Self {
        match &mut self.shape {
            Shape::Line { width, .. } => *width = 3 * FINE,
            Shape::Marks { size, .. } => *size = 4 * FINE,
            Shape::Band => {}
        }
        self
    }

    /// Sets the opacity, 0 to 1.
    #[must_use]
    pub(crate) fn opacity(mut self, opacity: f64) -> Self {
        self.opacity = opacity;
        self
    }

    /// Adds the layer to the legend under this name.
    #[must_use]
    pub(crate) fn named(mut self, key: &str) -> Self {
        self.key = Some(key.to_owned());
        self
    }
}

impl Panel {
    /// An empty panel over a vertical axis.
    #[must_use]
    pub(crate) fn new(y: Axis) -> Self {
        Self { y, height: 300 * FINE, layers: Vec::new(), thresholds: Vec::new(), notes: Vec::new(), tips: Vec::new() }
    }

    /// Sets the height in pixels. The default is 300.
    #[must_use]
    pub(crate) fn height(mut self, pixels: i32) -> Self {
        self.height = pixels * FINE;
        self
    }

    /// Adds a layer on top of the others. A layer without points is omitted, also from the legend.
    #[must_use]
    pub(crate) fn layer(mut self, layer: Layer) -> Self {
        if !layer.points.is_empty() {
            self.layers.push(layer);
        }
        self
    }

    /// Adds a labelled dashed horizontal line.
    #[must_use]
    pub(crate) fn threshold(mut self, value: f64, label: &str) -> Self {
        self.thresholds.push((value, label.to_owned()));
        self
    }

    /// Adds a label beside a point. Labels that do not fit are omitted, so add the most important first.
    #[must_use]
    pub(crate) fn note(mut self, x: f64, y: f64, text: &str) -> Self {
        self.notes.push((x, y, text.to_owned()));
        self
    }

    /// Adds tooltips at points.
    #[must_use]
    pub(crate) fn tips(mut self, tips: impl IntoIterator<Item = (f64, f64, String)>) -> Self {
        self.tips.extend(tips);
        self
    }
}

impl Sheet {
    /// An empty sheet over a horizontal axis.
    #[must_use]
    pub(crate) fn new(name: &str, title: &str, x: Axis) -> Self {
        Self {
            name: name.to_owned(),
            title: title.to_owned(),
            caption: String::new(),
            x,
            lanes: Vec::new(),
            moments: Vec::new(),
            panels: Vec::new(),
        }
    }

    /// Sets the caption, which explains how to read the plot.
    #[must_use]
    pub(crate) fn caption(mut self, caption: &str) -> Self {
        caption.clone_into(&mut self.caption);
        self
    }

    /// Sets the lanes above the panels. Their intervals shade the panels.
    #[must_use]
    pub(crate) fn lanes(mut self, lanes: Vec<Lane>) -> Self {
        self.lanes.extend(lanes.into_iter().filter(|lane| !lane.bars.is_empty()));
        self
    }

    /// Sets the vertical lines through all panels.
    #[must_use]
    pub(crate) fn moments(mut self, moments: Vec<Moment>) -> Self {
        self.moments.extend(moments);
        self
    }

    /// Adds a panel below the others.
    #[must_use]
    pub(crate) fn panel(mut self, panel: Panel) -> Self {
        self.panels.push(panel);
        self
    }
}
