//! The output of a run: a terminal summary, a results folder, plots and an HTML report.
//!
//! | module | responsibility |
//! |---|---|
//! | `lead` | selects the verdict and the diagnostic that decides it |
//! | `challenges` | the settings and the rules of the Gossip Glomers |
//! | `reservation` | the finding that qualifies a pass |
//! | `brief` | the terminal output of a failed challenge |
//! | `screen` | the terminal summary |
//! | `facts` | sentences shared by the summary and the report |
//! | `folder` | the result files |
//! | `html`, `header` | the HTML report |
//! | `parts` | its tables and lists |
//! | `nodes`, `uptime` | each node's activity and uptime |
//! | `spacetime` | the spacetime diagram |
//! | `sequence` | the message log, its sequence diagram, and the messages behind a failure |
//! | `svg` | SVG output for diagrams |
//! | `page` | the template for pages about several runs |
//! | [`plot`] | plots and their building blocks |
//! | `limits` | checks against limits and targets |
//! | `timeline` | faults as intervals |
//! | `text` | formatting of numbers and escaping of external text |

mod brief;
mod challenges;
mod facts;
mod folder;
mod header;
mod html;
mod lead;
mod limits;
mod nodes;
pub(crate) mod page;
mod parts;
pub(crate) mod plot;
mod reservation;
mod screen;
pub(crate) mod sequence;
mod spacetime;
mod svg;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
pub(crate) mod text;
pub(crate) mod timeline;
mod uptime;

pub(crate) use brief::{brief, explanation};
pub(crate) use challenges::{CHALLENGES, Challenge};
pub(crate) use lead::{BUILT_IN, Lead, Report};
pub(crate) use limits::MESSAGES_PER_OP_LIMIT;
pub(crate) use reservation::{Reservation, Severity, passed};
pub(crate) use screen::headline;
pub(crate) use spacetime::Window;

use rumormill_core::{Config, Strategy};

use crate::history::History;
use crate::judgement::Judgement;
use crate::settings::Settings;
use crate::trace::Trace;

/// A standard configuration of the built-in node. The project has targets only for these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tuning {
    /// Strategy `rumor` with the default options.
    Rumor,
    /// Strategy `relay` with `--profile low-latency`.
    LowLatency,
    /// Strategy `relay` with `--profile low-traffic`.
    LowTraffic,
}

impl Tuning {
    /// The interval of `--profile low-latency`, and that of `relay` without a profile.
    const LOW_LATENCY_MS: u32 = 350;
    const RELAY_MS: u32 = 460;
    /// The interval of `--profile low-traffic`.
    const LOW_TRAFFIC_MS: u32 = 1_650;

    /// The standard configuration that `config` matches, if any.
    #[must_use]
    pub(crate) fn of(config: &Config) -> Option<Self> {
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
pub(crate) struct Run<'a> {
    /// The settings of the run.
    pub settings: &'a Settings,
    /// The standard configuration, if all nodes are built-in nodes that share one.
    pub tuning: Option<Tuning>,
    /// The program under test, as given on the command line.
    pub program: &'a str,
    /// The full command that reproduces the run.
    pub command: &'a str,
    /// The client operations.
    pub history: &'a History,
    /// All other observations.
    pub trace: &'a Trace,
    /// The result.
    pub judgement: &'a Judgement,
}

/// Report metadata that is not part of the run.
#[derive(Clone, Debug, Default)]
pub(crate) struct About {
    /// The human-readable date of the run; empty if unknown.
    pub date: String,
    /// The part of the run that the spacetime diagram shows; `None` for the part that explains the run best.
    pub window: Option<Window>,
}
