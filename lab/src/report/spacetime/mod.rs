//! A Lamport spacetime diagram of part of a run. Each node is a line with time running to the right, and each message
//! is an arrow from sender to receiver. An undelivered message ends in a cross.
//!
//! | module | responsibility |
//! |---|---|
//! | `window` | selects the part of the run |
//! | `scene` | selects what to show and what to omit |
//! | `draw` | layout and drawing |

mod draw;
mod scene;
#[cfg(test)]
mod tests;
mod window;

use std::collections::BTreeMap;

use super::Run;
use super::facts::at;
use super::svg::{Point, Svg};
use crate::diagnostic::Diagnostic;
use crate::judgement::Validity;
use crate::settings::{Micros, SECOND};

pub(crate) use window::Window;

/// The diagram's file name, without extension.
pub(super) const NAME: &str = "spacetime";

/// A rendered diagram.
#[derive(Clone, Debug)]
pub(super) struct Diagram {
    svg: Svg,
    size: Point,
    /// The heading, which gives the time range.
    pub(super) title: String,
    /// Why this range was chosen.
    why: String,
    /// The reason, how to read the diagram, and what is omitted.
    pub(super) caption: String,
    /// The link targets, by node and hundredth of a second.
    targets: BTreeMap<(usize, Micros), String>,
}

/// Draws the requested range, or the one that best explains the run. `places` are the nodes and times that the page
/// mentions. `None` if nodes sent no messages, unless that may be the failure.
pub(super) fn diagram(
    run: &Run<'_>,
    subject: Option<&Diagnostic>,
    window: Option<&Window>,
    places: &[(usize, Micros)],
) -> Option<Diagram> {
    let expects_messages = run.judgement.validity == Validity::Invalid && run.settings.workload.is_replicated();
    if run.trace.messages.is_empty() && !(expects_messages && run.judgement.invocations > 0) {
        return None;
    }

    let focus = window.map_or_else(|| window::best(run, subject), |window| window::requested(run, subject, window));
    let scene = scene::scene(run, &focus);
    if scene.nodes.is_empty() {
        return None;
    }

    let mut picture = draw::Picture::new(run, &focus, &scene);
    let mut targets = BTreeMap::new();
    for (node, at_us) in places {
        let place = (*node, hundredths(*at_us));
        if targets.contains_key(&place) {
            continue;
        }
        let id = format!("n{node}-{}", hundredths(*at_us));
        let is_inside = picture.add_target(&id, *node, *at_us);
        if is_inside {
            targets.insert(place, id);
        }
    }
    let (svg, size) = picture.finish();

    let title = format!("Messages from {} to {}", at(run, focus.from_us), at(run, focus.until_us));
    let mut caption = vec![
        focus.why.clone(),
        "Each node or service has a line, and time runs to the right. An arrow is a message, from its sender to its receiver."
            .to_owned(),
    ];
    caption.extend(scene.notes);
    Some(Diagram { svg, size, title, why: focus.why, caption: caption.join(" "), targets })
}

fn hundredths(at_us: Micros) -> Micros {
    (at_us + SECOND / 200) / (SECOND / 100)
}

impl Diagram {
    /// A link to a node at a time, if that was among the `places` and is in the picture.
    pub(super) fn link(&self, node: usize, at_us: Micros) -> Option<String> {
        self.targets.get(&(node, hundredths(at_us))).map(|id| format!("#{id}"))
    }

    pub(super) fn inline(&self) -> String {
        self.svg.inline("spacetime", self.size, &self.title)
    }

    pub(super) fn standalone(&self) -> String {
        self.svg.standalone(self.size, &self.title, &self.why)
    }
}
