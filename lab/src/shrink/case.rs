//! A candidate run, and the smaller runs derived from it.

use super::suspects::Suspects;
use crate::fault;
use crate::recording::{self, Event, Request};
use crate::settings::{FaultPlan, Micros, Planned, SECOND, Scheduled, Settings};

/// The minimum duration of the load.
const MIN_LOAD_US: Micros = 1_000;
/// How long the faults stay active after the last suspect request, so that they still meet its messages.
const SUSPECT_TAIL_US: Micros = SECOND / 2;

/// A candidate run.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    /// The settings. The faults are part of the events.
    pub settings: Settings,
    /// The events in time order.
    pub events: Vec<Event>,
    /// Each node's index in the original run.
    pub nodes: Vec<usize>,
}

impl Case {
    /// Creates a case from a run's events.
    #[must_use]
    pub(crate) fn new(settings: &Settings, events: Vec<Event>) -> Self {
        let keep_dead = settings.faults.keep_dead;
        let mut faults = FaultPlan { keep_dead, schedule: recording::faults(&events), ..FaultPlan::default() };
        faults.newcomers = fault::newcomers(&faults, settings.nodes);
        faults.schedule.clear();

        let settings = Settings { faults, ..settings.clone() };
        Self { nodes: (0..settings.nodes).collect(), settings, events }
    }

    /// Returns the inputs of the run: the settings including the faults, and the client requests.
    #[must_use]
    pub(crate) fn parts(&self) -> (Settings, Vec<Request>) {
        let mut settings = self.settings.clone();
        settings.faults.schedule = recording::faults(&self.events);
        (settings, recording::requests(&self.events))
    }

    /// The minimum duration of the run.
    #[must_use]
    pub(crate) fn length_us(&self) -> Micros {
        self.settings.time_limit_us + self.settings.recovery_us
    }

    pub(super) fn events_count(&self) -> usize {
        self.events.len()
    }

    pub(super) fn nodes_count(&self) -> usize {
        self.nodes.len()
    }

    /// Removes some events, and the faults that become invalid, such as the restart of a node that is no longer killed.
    pub(super) fn without_events(&self, is_out: &dyn Fn(usize) -> bool) -> Option<Self> {
        let kept = self.events.iter().enumerate().filter(|(at, _)| !is_out(*at)).map(|(_, event)| event.clone());
        Some(Self { events: sensible(kept.collect(), self.settings.nodes), ..self.clone() })
    }

    /// Removes some nodes and renumbers the rest. Their requests go to other nodes, and faults that affect only removed
    /// nodes are dropped. `None` if no node remains.
    pub(super) fn without_nodes(&self, is_out: &dyn Fn(usize) -> bool) -> Option<Self> {
        let all = self.nodes.len();
        let stay: Vec<usize> = (0..all).filter(|node| !is_out(*node)).collect();
        let last = stay.len().checked_sub(1)?;

        // Nodes that join later are renumbered too.
        let moved =
            |node: usize| if node < all { stay.binary_search(&node).ok() } else { Some(node - all + stay.len()) };
        // Client i belongs to node i modulo the number of nodes.
        let client = |client: usize| moved(client % all).map(|node| client / all * stay.len() + node);
        let concurrency = (0..self.settings.concurrency).filter_map(client).count().max(1);

        let event = |event: &Event| match event {
            Event::Request(request) => {
                let node = moved(request.node).unwrap_or(request.node.min(last));
                let client = client(request.client).unwrap_or(node).min(concurrency - 1);
                Some(Event::Request(Request { node, client, ..request.clone() }))
            }
            Event::Fault(fault) => {
                Some(Event::Fault(Scheduled { at_us: fault.at_us, what: renumbered(&fault.what, &moved)? }))
            }
        };
        let events = sensible(self.events.iter().filter_map(event).collect(), stay.len());

        let clocks = self.settings.clocks_us.iter().filter_map(|(node, us)| Some((moved(*node)?, *us)));
        let settings = Settings {
            nodes: stay.len(),
            concurrency,
            writers: self.settings.writers.min(stay.len()),
            clocks_us: clocks.collect(),
            ..self.settings.clone()
        };
        Some(Self { settings, events, nodes: stay.iter().map(|node| self.nodes[*node]).collect() })
    }

    /// Returns runs of only the suspect requests and the faults, smallest first.
    pub(super) fn reduced_to(&self, suspects: &Suspects) -> Vec<Self> {
        let (Some(first), Some(last)) = (suspects.requests.first(), suspects.requests.last()) else {
            return Vec::new();
        };
        let with_requests = |requests: Vec<Request>, span_us: Micros| {
            let faults = recording::faults(&self.events).into_iter().map(Event::Fault);
            let events = recording::sorted(faults.chain(requests.into_iter().map(Event::Request)).collect());
            let length_us = (span_us + SUSPECT_TAIL_US).min(self.settings.time_limit_us);
            Self { events, ..self.clone() }.window(first.at_us, length_us)
        };

        // Real processes repeat a race more reliably if its requests are simultaneous.
        let mut cases = Vec::new();
        if first.at_us < last.at_us {
            let together = suspects.requests.iter().map(|request| Request { at_us: first.at_us, ..request.clone() });
            cases.push(with_requests(together.collect(), 0));
        }
        cases.push(with_requests(suspects.requests.clone(), last.at_us - first.at_us));

        let is_bystander = |node: usize| !suspects.nodes.contains(&node);
        let without_bystanders = cases.iter().filter_map(|case| case.without_nodes(&is_bystander));
        let smaller: Vec<Self> = without_bystanders.filter(|case| case.nodes.len() < self.nodes.len()).collect();
        [smaller, cases].concat()
    }

    /// Returns windows of the run that are `shorter` times shorter and overlap by half.
    pub(super) fn parts_of_load(&self, shorter: Micros) -> Vec<Self> {
        let length_us = (self.settings.time_limit_us / shorter).max(MIN_LOAD_US);
        (0..2 * shorter - 1).map(|half| self.window(half * length_us / 2, length_us)).collect()
    }

    /// Returns a part of the load. Earlier faults move to its start, because they may still be active.
    fn window(&self, from: Micros, length_us: Micros) -> Self {
        let is_in = |event: &&Event| match event {
            Event::Request(_) => (from..from + length_us).contains(&event.at_us()),
            Event::Fault(_) => event.at_us() < from + length_us,
        };
        let events = self.events.iter().filter(is_in).cloned();
        let events = events.map(|event| {
            let at_us = event.at_us().saturating_sub(from);
            event.moved(at_us)
        });
        let settings = Settings { time_limit_us: length_us, ..self.settings.clone() };
        Self { settings, events: events.collect(), nodes: self.nodes.clone() }
    }

    /// The gap before each event, the gap from the last event to the end of the load, and the recovery time.
    pub(super) fn gaps(&self) -> Vec<Micros> {
        let ends = self.events.iter().map(Event::at_us).chain([self.settings.time_limit_us]);
        let mut gaps = Vec::new();
        let mut previous = 0;
        for end in ends {
            gaps.push(end.saturating_sub(previous));
            previous = end;
        }

        gaps.push(self.settings.recovery_us);
        gaps
    }

    pub(super) fn with_gap(&self, at: usize, us: Micros) -> Self {
        let mut gaps = self.gaps();
        gaps[at] = us;
        self.with_gaps(&gaps)
    }

    /// The inverse of [`Case::gaps`].
    fn with_gaps(&self, gaps: &[Micros]) -> Self {
        let mut now = 0;
        let mut events = Vec::new();
        for (event, gap) in self.events.iter().zip(gaps) {
            now += gap;
            events.push(event.clone().moved(now));
        }
        let end_of_load = now + gaps[events.len()];

        // An event at the very end of the load would not be executed.
        let last = events.last().map_or(0, |event| event.at_us() + 1);
        let time_limit_us = end_of_load.max(last).max(MIN_LOAD_US);
        let recovery_us = gaps.last().copied().unwrap_or_default();
        Self {
            settings: Settings { time_limit_us, recovery_us, ..self.settings.clone() },
            events: recording::sorted(events),
            nodes: self.nodes.clone(),
        }
    }
}

/// The shorter gaps to try, shortest first: zero, a tenth, half, and the same gap rounded down.
pub(super) fn shorter(us: Micros) -> Vec<Micros> {
    let mut shorter = vec![0, round(us / 10, 1), round(us / 2, 2), round(us, 1), round(us, 2)];
    shorter.dedup();
    shorter.retain(|shorter| *shorter < us);
    shorter
}

/// Rounds down to this many significant digits. Less than a millisecond becomes 0.
fn round(us: Micros, digits: u32) -> Micros {
    let unit = 10_u64.pow((us.max(1).ilog10() + 1).saturating_sub(digits));
    if us < 1_000 { 0 } else { us / unit * unit }
}

/// Drops the faults that are invalid when they fall due.
fn sensible(events: Vec<Event>, nodes: usize) -> Vec<Event> {
    let mut valid = fault::sensible(recording::faults(&events), nodes).into_iter().peekable();
    let mut kept = Vec::new();
    for event in events {
        if let Event::Fault(fault) = &event {
            if valid.peek() != Some(fault) {
                continue;
            }
            valid.next();
        }
        kept.push(event);
    }
    kept
}

/// Renumbers the nodes of a fault. `None` if it affects only removed nodes.
fn renumbered(what: &Planned, moved: &dyn Fn(usize) -> Option<usize>) -> Option<Planned> {
    let several = |nodes: &[usize]| {
        let nodes: Vec<usize> = nodes.iter().filter_map(|node| moved(*node)).collect();
        (!nodes.is_empty()).then_some(nodes)
    };
    Some(match what {
        Planned::Partition(kind, None) => Planned::Partition(*kind, None),
        Planned::Partition(kind, Some(victim)) => Planned::Partition(*kind, Some(moved(*victim)?)),
        Planned::Isolate(nodes) => Planned::Isolate(several(nodes)?),
        Planned::OneWay(nodes) => Planned::OneWay(several(nodes)?),
        Planned::Ring(order, directions) => Planned::Ring(several(order)?, *directions),
        Planned::Cut(from, to) => Planned::Cut(moved(*from)?, moved(*to)?),
        Planned::Heal => Planned::Heal,
        Planned::Kill(node) => Planned::Kill(moved(*node)?),
        Planned::LoseDisk(node) => Planned::LoseDisk(moved(*node)?),
        Planned::Backup(node) => Planned::Backup(moved(*node)?),
        Planned::Restore(node) => Planned::Restore(moved(*node)?),
        Planned::Restart(node) => Planned::Restart(moved(*node)?),
        Planned::Pause(node) => Planned::Pause(moved(*node)?),
        Planned::Resume(node) => Planned::Resume(moved(*node)?),
        Planned::Loss(share) => Planned::Loss(*share),
        Planned::Duplicate(share) => Planned::Duplicate(*share),
        Planned::Clock(node, change) => Planned::Clock(moved(*node)?, *change),
        Planned::Disk(node, state) => Planned::Disk(moved(*node)?, *state),
        Planned::Join(node, through) => Planned::Join(moved(*node)?, through.and_then(moved)),
        Planned::Leave(node) => Planned::Leave(moved(*node)?),
        Planned::Remove(node) => Planned::Remove(moved(*node)?),
        Planned::Replace(node) => Planned::Replace(moved(*node)?),
        Planned::Configure(None, tuning) => Planned::Configure(None, tuning.clone()),
        Planned::Configure(Some(node), tuning) => Planned::Configure(Some(moved(*node)?), tuning.clone()),
    })
}
