//! Explains why nodes send many messages. It needs the log, which only runs of real processes have.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use super::route::{Learning, Spread};
use super::{Event, Evidence, Example, MAX_LISTED, listed};
use crate::history::{Call, History};
use crate::settings::{SECOND, Settings};
use crate::trace::Trace;

/// The number of messages that are parsed for their type.
const MAX_SAMPLES: usize = 2_000;
/// A prime. Steps of this size visit each message once, and do not fall into step with requests and their replies.
const SAMPLE_STEP: u64 = 2_654_435_761;
const MAX_TYPE_CHARS: usize = 30;
/// Replies get advice of their own from this share of the messages.
const MANY_REPLIES_PERCENT: usize = 25;
/// No timer with a sensible interval sends one peer this many messages per second.
const RESTLESS_LINK_PER_S: u64 = 500;
/// The number of messages that show a repetition.
const MAX_REPEATS: usize = 3;

/// The sampled messages of one type.
struct Kind {
    name: String,
    percent: usize,
    is_reply: bool,
    /// The index of one such message in the log.
    example: usize,
}

/// The types of the messages between servers, the most frequent first.
fn kinds(trace: &Trace) -> Vec<Kind> {
    let entries = &trace.journeys.log.entries;
    let all: Vec<usize> = (0..entries.len()).filter(|at| entries[*at].message.is_some()).collect();
    let samples = all.len().min(MAX_SAMPLES);
    let mut counts = BTreeMap::new();
    for number in 1..=samples as u64 {
        let at = all[(number * SAMPLE_STEP % all.len() as u64) as usize];
        let body = entries[at].json();
        let name: String = body["type"].as_str().unwrap_or("no type").chars().take(MAX_TYPE_CHARS).collect();
        counts.entry(name).or_insert((0, body["in_reply_to"].as_i64().is_some_and(|id| id != 0), at)).0 += 1;
    }
    let kind = |(name, (count, is_reply, example)): (String, (usize, bool, usize))| Kind {
        name,
        percent: (100 * count + samples / 2) / samples,
        is_reply,
        example,
    };
    let mut kinds: Vec<Kind> = counts.into_iter().map(kind).collect();
    kinds.sort_by_key(|kind| Reverse(kind.percent));
    kinds
}

/// A breakdown of the messages by type, with advice on sending fewer. `None` without a log.
pub(crate) fn too_many(settings: &Settings, history: &History, trace: &Trace) -> Option<Example> {
    let kinds = kinds(trace);
    let commonest = kinds.iter().find(|kind| !kind.is_reply).or(kinds.first())?;
    let text = format!(
        "Messages by type: {}.",
        listed(kinds.iter().map(|kind| format!("{} % `{}`", kind.percent, kind.name)))
    );
    let (mut evidence, cause) = endless(settings, trace).unwrap_or_else(|| {
        let (evidence, mut cause) = redundant(settings, history, trace).unwrap_or_else(|| {
            let cause = format!("nodes send `{}` too often. Batch for longer, or send to fewer peers.", commonest.name);
            (Evidence::default(), cause)
        });
        if let Some(replies) = kinds.iter().find(|kind| kind.is_reply && kind.percent >= MANY_REPLIES_PERCENT) {
            cause += &format!(" Each `{}` counts too: acknowledge batches, not single values.", replies.name);
        }
        (evidence, cause)
    });
    for kind in kinds.iter().take(MAX_LISTED) {
        evidence = evidence.noted(Event::Logged(kind.example), format!("{} % of the messages", kind.percent));
    }
    Some(Example { text, evidence, cause: Some(cause) })
}

/// Finds traffic that no operation explains: a value that circles, or a link without a pause.
fn endless(settings: &Settings, trace: &Trace) -> Option<(Evidence, String)> {
    let on_link = |from: usize, to: usize| {
        (0..trace.messages.len())
            .filter(move |at| (trace.messages[*at].from as usize, trace.messages[*at].to as usize) == (from, to))
    };
    if let Some(found) = trace.forwarding_loop() {
        let crossings = on_link(found.from, found.to).filter(|at| trace.journeys.carried(*at, found.value));
        let (from, to) = (settings.id(found.from), settings.id(found.to));
        let cause = format!(
            "an endless forwarding loop: {from} delivered {} to {to} {} times. Forward a value only if it is new, and \
             stop retrying once the peer has acknowledged it.",
            found.value, found.crossings
        );
        return Some((copies(found.value, crossings), cause));
    }
    let mut links: HashMap<_, u64> = HashMap::new();
    for message in trace.messages.iter().filter(|message| (message.from.max(message.to) as usize) < settings.seats()) {
        *links.entry((message.from as usize, message.to as usize)).or_default() += 1;
    }
    let ((from, to), count) = links.into_iter().max_by_key(|(link, count)| (*count, Reverse(*link)))?;
    let per_second = count * SECOND / trace.end_us.saturating_sub(trace.messages[0].sent_us).max(SECOND);
    let evidence =
        Evidence::default().with(on_link(from, to).skip(count as usize / 2).take(MAX_REPEATS).map(Event::Message));
    let cause = format!(
        "{} sends to {} almost without a pause, {per_second} times per second. Wait in each round of a timer or a \
         retry loop, and do not answer replies.",
        settings.id(from),
        settings.id(to)
    );
    (per_second >= RESTLESS_LINK_PER_S).then_some((evidence, cause))
}

/// Follows a value from the middle of the run, if values travel in messages of their own.
fn redundant(settings: &Settings, history: &History, trace: &Trace) -> Option<(Evidence, String)> {
    let mut later = history.ops[history.ops.len() / 2..].iter();
    let value = later.find_map(|op| if let Call::Add(value) = op.call { Some(value) } else { None })?;
    let mut alone: Vec<usize> = Spread::of(history, trace, value)?.carriers.into_iter().map(|(at, _)| at).collect();
    alone.retain(|at| trace.journeys.values(*at).is_some_and(|values| values.eq([(value, value)])));
    let (sent, needed) = (alone.len(), settings.nodes - 1);
    if sent < needed || !Learning::of(history, trace).is_visible() {
        return None;
    }
    let to = |node| alone.iter().copied().filter(move |at| trace.messages[*at].to as usize == node);
    let busiest = (0..settings.nodes).max_by_key(|node| to(*node).count())?;
    let cause = match 2 * sent > 3 * needed {
        true => format!(
            "nodes sent {value} in {sent} messages of its own, although {needed} reach every node. Forward along a \
             tree, and send several values in one message."
        ),
        false => format!("nodes sent {value} in {sent} messages of its own. Send several values in one message."),
    };
    Some((copies(value, to(busiest)), cause))
}

fn copies(value: i64, messages: impl Iterator<Item = usize>) -> Evidence {
    let note = |(message, number)| {
        (Event::Message(message), if number == 1 { String::new() } else { format!("{value} again") })
    };
    Evidence { events: messages.zip(1..=MAX_REPEATS).map(note).collect(), ..Evidence::of_value(value) }
}
