//! One node in one state, and its response to an input.
//!
//! A node is a function of its inputs and their times, so each node step is cached under the hash of all inputs. In a
//! search, most node steps recur in combination with different states of the other nodes. Late in a fair run few steps
//! recur, so nothing is cached there, and a node that no other state shares is updated in place.

use rumormill_core::data_type::Application;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::rc::Rc;

use rumormill_core::causality::Sum;
use rumormill_core::storage::{Heap, Storage as _};
use rumormill_core::{Config, Instant, Node, Now, Options, Rejected, Transmit};

use super::contents::Contents;
use super::disk::Disk;
use super::observe::OwnChanges;
use super::packet::Packet;
use super::recipe::Recipe;
use super::sets::NodeSet;
use super::violation::Violation;
use super::{Fewer, NODES_MAX, hash, observe};

/// The wall time when all clocks are at 0, in microseconds since 1970.
const EPOCH_US: u64 = 1_700_000_000_000_000;
/// The size of each of the two generations of a worker's step cache. Both fit in a core's CPU cache.
const CACHE_SIZE: usize = 256;

/// A node after some inputs.
#[derive(Clone)]
pub(super) struct Snapshot<S: Application> {
    node: AnyNode<S>,
    pub(super) disk: Disk,
    /// The hash of all inputs and their times, which determine the node's behaviour.
    pub(super) history: u128,
    /// The incarnation number.
    pub(super) incarnation: u64,
    /// Each member's incarnation in the node's view.
    pub(super) view: [Option<u64>; NODES_MAX],
    /// The members that the node knows.
    pub(super) members: NodeSet,
    pub(super) own: OwnChanges,
    /// The latest timestamp that it issued or saw.
    pub(super) clock_us: u64,
    pub(super) sum: Sum,
    pub(super) is_settled: bool,
    /// The members that the node reports as having its state. Programs wait for that.
    pub(super) agreeing: NodeSet,
    pub(super) tombstones: usize,
    /// The largest timestamp among the tombstones that are known to be purged.
    pub(super) watermark_us: u64,
    /// Its next timer deadline, on its own clock.
    pub(super) due_us: Option<u64>,
    /// The incarnation and number of the newest message from each member.
    newest: [(u64, u64); NODES_MAX],
    /// The sender of the message just received, if that is the sender's newest message and reports a different state.
    pub(super) other_shown: Option<usize>,
    pub(super) contents: Rc<Contents>,
    pub(super) held: Option<Rc<Held>>,
}

/// A node with either storage. It is boxed separately from the rest of a snapshot, so that a step copies it only once.
#[derive(Clone)]
enum AnyNode<S: Application> {
    Normal(Box<Node<S>>),
    /// A node with the capacities of [`Fewer`]. It uses the heap, because each additional storage type is slow to
    /// compile.
    Small(Box<Node<Heap>>),
}

/// Evaluates an expression for a node of either storage.
macro_rules! with_node {
    ($any:expr, $node:ident => $call:expr) => {
        match $any {
            AnyNode::Normal($node) => $call,
            AnyNode::Small($node) => $call,
        }
    };
}

/// The states that an incarnation has had, latest first.
pub(super) struct Held {
    sum: Sum,
    before: Option<Rc<Held>>,
}

pub(super) enum Input<'a> {
    Line(&'a [u8]),
    Packet(&'a Packet),
    /// A message to another node.
    Overheard(&'a Packet),
    Timer,
    /// The batch in flight became durable.
    Durable,
}

/// A node after an input, and its output.
pub(super) struct StepResult<S: Application> {
    pub(super) snapshot: Rc<Snapshot<S>>,
    pub(super) output: Output,
}

/// A node's output in response to one input.
#[derive(Default)]
pub(super) struct Output {
    pub(super) packets: Vec<Rc<Packet>>,
    /// A request was answered with an error.
    pub(super) refused: bool,
    /// Why the node rejected the line, if it did.
    pub(super) rejected: Option<Violation>,
    /// The hash of all lines, in order.
    lines_hash: u128,
    lines: Vec<String>,
}

/// The cache of node steps, and the accumulated output of all nodes.
pub(super) struct StepCache<S: Application> {
    /// The hash of all lines, in order.
    pub(super) hash: u128,
    /// The lines; `None` if only the hash is needed.
    pub(super) lines: Option<Vec<String>>,
    /// The number of node steps.
    pub(super) inputs: u64,
    /// The number of these steps that missed the cache.
    pub(super) handled: u64,
    /// Whether caching is off. A node that no other state shares is then updated without a copy.
    pub(super) in_place: bool,
    /// The buffer for lines.
    text: Vec<u8>,
    young: Steps<S>,
    old: Steps<S>,
}

type Steps<S> = HashMap<u128, Rc<StepResult<S>>, BuildHasherDefault<Hashed>>;

/// An identity hasher, because the keys are already hashes.
#[derive(Default)]
struct Hashed(u64);

impl Hasher for Hashed {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _bytes: &[u8]) {
        unreachable!("only u128 keys are hashed");
    }

    fn write_u128(&mut self, number: u128) {
        self.0 = number as u64;
    }
}

impl<S: Application> Default for StepCache<S> {
    fn default() -> Self {
        Self {
            hash: 0,
            lines: None,
            inputs: 0,
            handled: 0,
            in_place: false,
            text: Vec::with_capacity(512),
            young: Steps::default(),
            old: Steps::default(),
        }
    }
}

impl<S: Application> StepCache<S> {
    /// Returns the cached step that leads to `history`, or computes it with `handle`.
    fn get_or_compute(
        &mut self,
        history: u128,
        handle: impl FnOnce(Collector<'_>) -> StepResult<S>,
    ) -> Rc<StepResult<S>> {
        self.inputs += 1;
        let done = if let Some(done) = self.young.get(&history) {
            Rc::clone(done)
        } else {
            let done = match self.old.remove(&history) {
                Some(done) => done,
                None => Rc::new(handle(self.collector())),
            };
            self.keep(history, &done);
            done
        };

        self.note(&done.output);
        done
    }

    /// Creates the collector for a step that is about to be computed.
    fn collector(&mut self) -> Collector<'_> {
        self.handled += 1;
        Collector { output: Output::default(), wants_lines: self.lines.is_some(), text: &mut self.text }
    }

    fn note(&mut self, output: &Output) {
        self.hash = hash::part(self.hash ^ output.lines_hash, 1);
        if let Some(lines) = &mut self.lines {
            lines.extend_from_slice(&output.lines);
        }
    }

    fn keep(&mut self, history: u128, done: &Rc<StepResult<S>>) {
        if self.young.len() >= CACHE_SIZE {
            std::mem::swap(&mut self.young, &mut self.old);
            self.young.clear();
        }
        self.young.insert(history, Rc::clone(done));
    }
}

/// Starts a node and delivers `init` with the members in `list`, followed by a client request if the recipe
/// requires one.
pub(super) fn boot<S: Application>(
    recipe: &Recipe,
    at: usize,
    incarnation: u64,
    clock_us: u64,
    mut disk: Disk,
    list: NodeSet,
    cache: &mut StepCache<S>,
) -> Rc<StepResult<S>> {
    let history = hash::word(hash::word(hash::word(disk.hash(), at as u64), incarnation), clock_us);
    let history = hash::word(history, u64::from(list.bits()));

    cache.get_or_compute(history, |mut collector| {
        let config = Config { incarnation, ..recipe.configs[at] };
        let mut node = AnyNode::<S>::new(config, recipe, at);

        let ids = (0..recipe.nodes).filter(|node| list.contains(*node));
        let ids = ids.map(|node| format!("\"n{node}\"")).collect::<Vec<_>>().join(",");
        let line = |body: &str| format!("{{\"src\":\"c0\",\"dest\":\"n{at}\",\"body\":{{{body}}}}}").into_bytes();
        let init = format!("\"type\":\"init\",\"msg_id\":1,\"node_id\":\"n{at}\",\"node_ids\":[{ids}]");
        collector.apply(&mut node, &mut disk, at, &Input::Line(&line(&init)), clock_us);

        with_node!(&mut node, node => if let Some(member) = node.member_mut() {
            for rule in &recipe.without {
                member.switch_off(*rule);
            }
        });
        if recipe.greeted {
            let greeting = line("\"type\":\"topology\",\"msg_id\":2,\"topology\":{}");
            collector.apply(&mut node, &mut disk, at, &Input::Line(&greeting), clock_us);
        }

        StepResult { snapshot: Rc::new(Snapshot::of(node, disk, history)), output: collector.output }
    })
}

impl<S: Application> AnyNode<S> {
    fn new(config: Config, recipe: &Recipe, at: usize) -> Self {
        let mut options = Options::new(config);
        // With its one key, the search would never reach a purge or a full store.
        options.keeps_tombstones = false;
        options.store_headroom = false;
        // As in the program `rumormill`.
        options.saves_before_sending = false;
        let made = if recipe.is_small(at) {
            options.limits = Some(Fewer::LIMITS);
            Node::with_options(options).map(|node| Self::Small(Box::new(node)))
        } else {
            options.limits = Some(recipe.limits);
            Node::with_options(options).map(|node| Self::Normal(Box::new(node)))
        };
        made.unwrap_or_else(|error| unreachable!("the options were validated earlier: {error}"))
    }
}

impl<S: Application> Snapshot<S> {
    fn of(node: AnyNode<S>, disk: Disk, history: u128) -> Self {
        let mut snapshot = Self {
            node,
            disk,
            history,
            incarnation: 0,
            view: [None; NODES_MAX],
            members: NodeSet::EMPTY,
            own: OwnChanges { epoch: 0, last_seq: 0 },
            clock_us: 0,
            sum: Sum::default(),
            is_settled: false,
            agreeing: NodeSet::EMPTY,
            tombstones: 0,
            watermark_us: 0,
            due_us: None,
            newest: [(0, 0); NODES_MAX],
            other_shown: None,
            contents: Rc::default(),
            held: None,
        };
        snapshot.refresh();
        snapshot
    }

    /// Returns the node after an input, and its output.
    pub(super) fn apply(
        &self,
        at: usize,
        input: &Input<'_>,
        clock_us: u64,
        cache: &mut StepCache<S>,
    ) -> Rc<StepResult<S>> {
        let history = self.after(input, clock_us);
        cache.get_or_compute(history, |collector| {
            let mut snapshot = self.clone();
            let output = snapshot.handle_input(history, at, input, clock_us, collector);
            StepResult { snapshot: Rc::new(snapshot), output }
        })
    }

    /// Applies an input to the node, copying it first if other states share it.
    pub(super) fn apply_in_place(
        snapshot: &mut Rc<Self>,
        at: usize,
        input: &Input<'_>,
        clock_us: u64,
        cache: &mut StepCache<S>,
    ) -> Output {
        cache.inputs += 1;
        let history = snapshot.after(input, clock_us);
        let output = Rc::make_mut(snapshot).handle_input(history, at, input, clock_us, cache.collector());
        cache.note(&output);
        output
    }

    /// The hash of all inputs so far, extended by this one.
    fn after(&self, input: &Input<'_>, clock_us: u64) -> u128 {
        let history = hash::word(self.history, clock_us);
        match input {
            Input::Line(line) => hash::bytes(history, line),
            Input::Packet(packet) => packet.after(history),
            Input::Overheard(packet) => packet.after(hash::word(history, 1 << 61)),
            Input::Timer => hash::word(history, 1 << 63),
            Input::Durable => hash::word(history, 1 << 62),
        }
    }

    fn handle_input(
        &mut self,
        history: u128,
        at: usize,
        input: &Input<'_>,
        clock_us: u64,
        mut collector: Collector<'_>,
    ) -> Output {
        collector.apply(&mut self.node, &mut self.disk, at, input, clock_us);
        self.history = history;
        self.refresh();

        self.other_shown = None;
        if let Input::Packet(packet) | Input::Overheard(packet) = input {
            self.note_packet(packet);
        }
        collector.output
    }

    /// Refreshes the fields that are derived from the node.
    fn refresh(&mut self) {
        let previous_sum = self.sum;
        let previous_incarnation = self.incarnation;
        with_node!(&self.node, node => {
            self.sum = observe::member(node).digest();
            self.incarnation = observe::incarnation(node);
            self.view = std::array::from_fn(|member| observe::view_incarnation(node, member));
            self.members = observe::members(node);
            self.own = observe::own_changes(node);
            self.clock_us = observe::clock_us(node);
            self.is_settled = node.is_settled();
            self.agreeing = observe::agreeing(node);
            self.tombstones = observe::member(node).store().map.tombstones();
            self.watermark_us = observe::member(node).replica().watermark().stamp_us;
            self.due_us = node.poll_timeout().map(|wakeup| wakeup.at.as_micros());
            if self.sum != previous_sum {
                self.contents = Rc::new(Contents::of(node));
            }
        });

        // Each incarnation has its own list of states.
        if self.incarnation != previous_incarnation {
            self.held = None;
        }
        self.held = Some(match self.held.take() {
            Some(held) if held.sum == self.sum => held,
            before => Rc::new(Held { sum: self.sum, before }),
        });
    }

    /// Records a received message's number, and whether it reports a different state.
    fn note_packet(&mut self, packet: &Packet) {
        let from = usize::from(packet.from);
        let number = (packet.incarnation, packet.number);
        if self.view[from] == Some(packet.incarnation) && number > self.newest[from] {
            self.newest[from] = number;
            self.other_shown = (packet.sum != self.sum).then_some(from);
        }
    }
}

/// Collects a node's output while it handles an input.
struct Collector<'t> {
    output: Output,
    wants_lines: bool,
    text: &'t mut Vec<u8>,
}

impl Collector<'_> {
    fn apply<S: Application>(
        &mut self,
        node: &mut AnyNode<S>,
        disk: &mut Disk,
        at: usize,
        input: &Input<'_>,
        clock_us: u64,
    ) {
        with_node!(node, node => self.apply_to_node(node, disk, at, input, clock_us));
    }

    fn apply_to_node<S: Application>(
        &mut self,
        node: &mut Node<S>,
        disk: &mut Disk,
        at: usize,
        input: &Input<'_>,
        clock_us: u64,
    ) {
        let now = Now { at: Instant::from_micros(clock_us), wall_us: Some(EPOCH_US + clock_us) };
        let line = match input {
            Input::Line(line) => Some(*line),
            Input::Packet(packet) | Input::Overheard(packet) => Some(&*packet.line),
            Input::Timer | Input::Durable => None,
        };

        if let Some(line) = line {
            let handled = match (input, node.member_mut()) {
                (Input::Overheard(packet), Some(member)) => {
                    member.handle_overheard(now, &format!("n{}", packet.from), &packet.compact().unwrap_or_default())
                }
                _ => node.handle_line(now, line),
            };
            match handled {
                // Messages from a node that is not a member, or not yet, are ignored.
                Err(Rejected::Stranger) if matches!(input, Input::Packet(_) | Input::Overheard(_)) => {}
                Err(why) => {
                    let line = String::from_utf8_lossy(line).into_owned();
                    self.output.rejected = Some(Violation::Rejected { node: at, why: format!("{why:?}"), line });
                }
                Ok(()) => {
                    if let Err(why) = disk.recover(node, now) {
                        self.output.rejected = Some(Violation::Disk { node: at, why: why.to_string() });
                    }
                }
            }
        } else if matches!(input, Input::Timer) {
            node.handle_timeout(now);
        } else if let Some(number) = disk.finish() {
            node.handle_persisted(now, number);
        }

        self.collect_lines(node, at, now);
        disk.take(node, now, self.text);
    }

    fn collect_lines<S: Application>(&mut self, node: &mut Node<S>, at: usize, now: Now) {
        self.text.clear();
        // Writing to a `Vec` cannot fail.
        while let Ok(Some(sent)) = node.poll_transmit(now, self.text) {
            let line = self.text.trim_suffix(b"\n");
            let hash = hash::bytes(0, line);
            self.output.lines_hash = hash::part(self.output.lines_hash ^ hash, 2);
            if self.wants_lines {
                self.output.lines.push(String::from_utf8_lossy(line).into_owned());
            }

            match sent {
                Transmit::Reply => self.output.refused |= is_error(line),
                Transmit::Gossip(to) => {
                    let to = observe::number(&observe::member(node).replica().causality.members, to);
                    self.output.packets.push(Rc::new(Packet::new(at, to, line, hash)));
                }
            }
            self.text.clear();
        }
    }
}

/// Whether a reply is an error.
fn is_error(line: &[u8]) -> bool {
    let word = b"\"type\": \"error\"";
    line.windows(word.len()).any(|window| window == word)
}

/// Whether an incarnation has ever had this state.
pub(super) fn has_held(held: Option<&Rc<Held>>, sum: Sum) -> bool {
    std::iter::successors(held, |held| held.before.as_ref()).any(|held| held.sum == sum)
}
