//! The settings of a run, parsed from `NAME=VALUE` arguments.

use std::collections::BTreeMap;
use std::str::FromStr;

/// The kind of change that the load consists of.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Load {
    Broadcast,
    Counter,
    /// Each node overwrites its own key.
    Reading,
    /// Each write creates a key.
    NewKey,
}

/// In the layout `relays`, node 0 is the gateway, and the nodes from this index on are sensors in range of each other.
/// The nodes between them form a line.
pub(crate) const FIRST_SENSOR: usize = 3;

/// A fault that lasts from the first change to the end of the idle period.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    None,
    /// The last nodes crash, and later restart empty.
    Down,
    /// The last nodes are unreachable, and keep their state.
    Absent,
    /// The two halves of the cluster are partitioned, and both write.
    Split,
    /// During the load, a random partition begins or heals about every ten seconds.
    Partitions,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario {
    pub(crate) seeds: u64,
    pub(crate) nodes: usize,
    pub(crate) in_range: fn(usize, usize) -> bool,
    /// Compact frames, a delay of 10 to 30 ms and no wall clocks, instead of JSON and 100 ms.
    pub(crate) is_radio: bool,
    pub(crate) overhears: bool,
    pub(crate) loss: f64,
    /// Fixed storage for up to eight members and 2,500 keys, instead of the heap.
    pub(crate) is_fixed: bool,
    /// The interval of strategy `relay`; 0 selects the default strategy.
    pub(crate) relay_ms: u32,
    pub(crate) load: Load,
    pub(crate) changes: usize,
    /// The time between changes. On a radio it is exact, and the nodes take turns; otherwise both are random.
    pub(crate) interval_ms: u64,
    pub(crate) fault: Fault,
    /// The number of nodes that are down or absent during such a fault.
    pub(crate) missing: usize,
    /// The time between the end of the load and the heal.
    pub(crate) idle_ms: u64,
    /// The writers keep overwriting other keys during the catch-up.
    pub(crate) stays_busy: bool,
    /// The number of sensors that wait for the gateway, instead of the load. Any further members are off.
    pub(crate) sensors: usize,
}

struct Arguments(BTreeMap<String, String>);

impl Arguments {
    fn parse<T: FromStr>(&mut self, name: &str, default: T) -> Result<T, String> {
        self.0.remove(name).map_or(Ok(default), |value| value.parse().map_err(|_| format!("invalid {name}: {value}")))
    }

    /// The first choice is the default.
    fn choose<T: Copy>(&mut self, name: &str, choices: &[(&str, T)]) -> Result<T, String> {
        let value = self.parse(name, choices[0].0.to_owned())?;
        let chosen = choices.iter().find(|choice| choice.0 == value);
        chosen.map(|choice| choice.1).ok_or_else(|| format!("invalid {name}: {value}"))
    }
}

type Layout = (&'static str, fn(usize, usize) -> bool);

const LAYOUTS: [Layout; 5] = [
    ("mesh", |_, _| true),
    ("star", |a, b| a == 0 || b == 0),
    ("line", |a, b| a.abs_diff(b) == 1),
    ("grid", |a, b| (a / 5).abs_diff(b / 5) + (a % 5).abs_diff(b % 5) == 1),
    ("relays", |a, b| a.min(FIRST_SENSOR).abs_diff(b.min(FIRST_SENSOR)) <= 1),
];
const LOADS: [(&str, Load); 4] =
    [("broadcast", Load::Broadcast), ("counter", Load::Counter), ("reading", Load::Reading), ("new-key", Load::NewKey)];
const FAULTS: [(&str, Fault); 5] = [
    ("none", Fault::None),
    ("down", Fault::Down),
    ("absent", Fault::Absent),
    ("split", Fault::Split),
    ("partitions", Fault::Partitions),
];

impl Scenario {
    /// A later argument overrides an earlier one with the same name. `NAME` alone means `NAME=true`.
    pub(crate) fn parse(arguments: impl Iterator<Item = String>) -> Result<Self, String> {
        let pair = |argument: String| {
            let (name, value) = argument.split_once('=').unwrap_or((&argument, "true"));
            (name.to_owned(), value.to_owned())
        };
        let mut given = Arguments(arguments.map(pair).collect());
        let scenario = Self {
            seeds: given.parse("seeds", 1)?,
            nodes: given.parse("nodes", 25)?,
            in_range: given.choose("layout", &LAYOUTS)?,
            is_radio: given.parse("radio", false)?,
            overhears: given.parse("overhear", false)?,
            loss: given.parse("loss", 0.0)?,
            is_fixed: given.parse("fixed", false)?,
            relay_ms: given.parse("relay_ms", 0)?,
            load: given.choose("load", &LOADS)?,
            changes: given.parse("changes", 100)?,
            interval_ms: given.parse("interval_ms", 1_000)?,
            fault: given.choose("fault", &FAULTS)?,
            missing: given.parse("missing", 1)?,
            idle_ms: given.parse("idle_ms", 0)?,
            stays_busy: given.parse("busy", false)?,
            sensors: given.parse("sensors", 0)?,
        };
        given.0.keys().next().map_or(Ok(scenario), |name| Err(format!("unknown setting: {name}")))
    }

    /// Returns the number of nodes that make changes: all but those that are down or absent.
    pub(crate) fn writers(&self) -> usize {
        if matches!(self.fault, Fault::Down | Fault::Absent) { self.nodes - self.missing } else { self.nodes }
    }
}
