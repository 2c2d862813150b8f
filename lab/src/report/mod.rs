//! What a person sees: one screen, a folder of results, plots, one HTML page.
//!
//! | module | owns |
//! |---|---|
//! | `screen`, `compare` | the end of a run in a terminal |
//! | `facts` | sentences that screen and page share |
//! | `folder` | the files of a run |
//! | `html` | the page of a run |
//! | `parts` | tables and lists of that page |
//! | `nodes`, `lives` | what each node did, and when it was up |
//! | `spacetime` | the spacetime diagram |
//! | `mentions`, `links` | links from texts into the diagram |
//! | `svg` | how diagrams are written |
//! | `page` | the frame of pages that show no run |
//! | [`plot`] | plots, and the parts to build others from |
//! | `limits` | limits for runs, and whether a run keeps them |
//! | `timeline` | faults as intervals |
//! | `text` | how numbers and foreign text are written |

mod challenges;
mod compare;
mod facts;
mod folder;
mod html;
mod limits;
mod links;
mod lives;
mod mentions;
mod nodes;
pub(crate) mod page;
mod parts;
pub mod plot;
mod screen;
mod spacetime;
mod svg;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
pub(crate) mod text;
pub(crate) mod timeline;

pub use challenges::challenges;
pub use compare::{compare, compare_page};
pub use folder::{write_folder, write_messages};
pub use screen::{headline, screen};
pub use spacetime::Window;

use rumormill_core::{Config, Strategy};

use crate::history::History;
use crate::judgement::Judgement;
use crate::settings::Settings;
use crate::trace::Trace;

/// What the built-in node is set for. This project has targets for these settings and for no others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tuning {
    /// Strategy `rumor` as it is shipped.
    Rumor,
    /// Strategy `relay` with `--profile low-latency`.
    LowLatency,
    /// Strategy `relay` with `--profile low-traffic`.
    LowTraffic,
}

impl Tuning {
    /// The interval of `--profile low-latency`, and that of `relay` without a profile.
    const LOW_LATENCY_MS: u32 = 428;
    const RELAY_MS: u32 = 460;
    /// The interval of `--profile low-traffic`.
    const LOW_TRAFFIC_MS: u32 = 1_730;

    /// What a node with this configuration is set for.
    #[must_use]
    pub fn of(config: &Config) -> Option<Self> {
        let shipped = Config::default();
        match (config.strategy, config.gossip_interval_ms) {
            (Strategy::Rumor, None) if config.fanout == shipped.fanout => Some(Self::Rumor),
            (Strategy::Relay, None | Some(Self::LOW_LATENCY_MS | Self::RELAY_MS)) => Some(Self::LowLatency),
            (Strategy::Relay, Some(Self::LOW_TRAFFIC_MS)) => Some(Self::LowTraffic),
            (Strategy::Rumor | Strategy::Relay, _) => None,
        }
    }
}

/// A run to report.
#[derive(Clone, Copy, Debug)]
pub struct Run<'a> {
    /// The settings of the run.
    pub settings: &'a Settings,
    /// What the node is set for, if it is the built-in one and all nodes are set alike.
    pub tuning: Option<Tuning>,
    /// The program under test, as given on the command line.
    pub program: &'a str,
    /// The whole command that repeats it.
    pub command: &'a str,
    /// What clients did and saw.
    pub history: &'a History,
    /// Everything else that was seen.
    pub trace: &'a Trace,
    /// The result.
    pub judgement: &'a Judgement,
}

/// The runs of one program. They differ in their seeds only.
pub type Side<'a> = Vec<Run<'a>>;

/// What a report has beside the run.
#[derive(Clone, Debug, Default)]
pub struct About {
    /// When the run was made, as a person writes it; empty if that is not known.
    pub date: String,
    /// The part of the run that the spacetime diagram shows; `None` for the part that explains the run best.
    pub window: Option<Window>,
}
