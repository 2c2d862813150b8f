//! Explains why nodes send many messages. It needs the log, which only runs of real processes have.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use super::route::{Learning, Spread};
use super::{Event, Evidence, Example, Explanation, MAX_LISTED, listed};
use crate::history::{Call, History};
use crate::settings::{Micros, SECOND, Settings};
use crate::trace::Trace;
use crate::trace::patterns::Retries;
use crate::trace::repeats::Repeats;

/// The number of messages that are parsed for their type.
const MAX_SAMPLES: usize = 2_000;
/// A prime. Steps of this size visit each message once, and do not fall into step with requests and their replies.
const SAMPLE_STEP: u64 = 2_654_435_761;
const MAX_TYPE_CHARS: usize = 30;
/// Replies get advice of their own from this share of the messages.
const MANY_REPLIES_PERCENT: usize = 25;
/// No timer with a sensible interval sends one peer this many messages per second.
const RESTLESS_LINK_PER_S: u64 = 500;
/// Retries with a shorter pause are too fast: a reply can take as long, even in a healthy network.
const MIN_RETRY_PAUSE_US: Micros = SECOND / 5;
/// The number of messages that show a repetition.
const MAX_REPEATS: usize = 3;

/// The sampled messages of one type.
struct Kind {
    name: String,
    count: usize,
    percent: usize,
    is_reply: bool,
    /// The index of one such message in the log.
    example: usize,
}

/// The types of the messages between servers, the most frequent first.
fn sample_kinds(trace: &Trace) -> Vec<Kind> {
    let entries = &trace.journeys.log.entries;
    let all: Vec<usize> = (0..entries.len()).filter(|at| entries[*at].message.is_some()).collect();
    let samples = all.len().min(MAX_SAMPLES);

    let mut by_name = BTreeMap::new();
    for number in 1..=samples as u64 {
        let at = all[(number * SAMPLE_STEP % all.len() as u64) as usize];
        let body = entries[at].json();
        let name: String = body["type"].as_str().unwrap_or("no type").chars().take(MAX_TYPE_CHARS).collect();
        let is_reply = body["in_reply_to"].as_i64().is_some_and(|id| id != 0);
        let kind = by_name.entry(name.clone()).or_insert(Kind { name, count: 0, percent: 0, is_reply, example: at });
        kind.count += 1;
        kind.percent = (100 * kind.count + samples / 2) / samples;
    }

    let mut kinds: Vec<Kind> = by_name.into_values().collect();
    kinds.sort_by_key(|kind| Reverse(kind.percent));
    kinds
}

/// A breakdown of the messages by type, with advice on sending fewer. `None` without a log.
pub(crate) fn too_many(settings: &Settings, history: &History, trace: &Trace) -> Option<Example> {
    let kinds = sample_kinds(trace);
    let commonest = kinds.iter().find(|kind| !kind.is_reply).or(kinds.first())?;
    let text = format!(
        "Messages by type: {}.",
        listed(kinds.iter().map(|kind| format!("{} % `{}`", kind.percent, kind.name)))
    );

    let repeated = explain_forwarding_loop(settings, trace)
        .or_else(|| explain_restless_link(settings, trace))
        .or_else(|| explain_retries(settings, trace, typical_value(history)?));
    let replies = kinds.iter().find(|kind| kind.is_reply && kind.percent >= MANY_REPLIES_PERCENT);
    let Explanation { mut evidence, cause } =
        repeated.or_else(|| explain_single_values(settings, history, trace, replies)).unwrap_or_default();

    let cause = cause.unwrap_or_else(|| {
        let replies = replies.map_or_default(|replies| format!(" Each `{}` counts too.", replies.name));
        format!("nodes send `{}` too often. Batch for longer, or send to fewer peers.{replies}", commonest.name)
    });

    for kind in kinds.iter().take(MAX_LISTED) {
        evidence = evidence.noted(Event::Logged(kind.example), format!("{} % of the messages", kind.percent));
    }
    Some(Example { text, evidence, cause: Some(cause) })
}

/// The indices of the messages from one node to another.
fn on_link(trace: &Trace, from: usize, to: usize) -> impl Iterator<Item = usize> {
    let messages = trace.messages.iter().enumerate();
    messages.filter(move |(_, sent)| sent.from as usize == from && sent.to as usize == to).map(|(at, _)| at)
}

/// A value from the middle of the run.
fn typical_value(history: &History) -> Option<i64> {
    let mut later = history.ops[history.ops.len() / 2..].iter();
    later.find_map(|op| if let Call::Add(value) = op.call { Some(value) } else { None })
}

/// Explains the copies of a value with a node's retries, if forwarding cannot account for them.
pub(crate) fn explain_retries(settings: &Settings, trace: &Trace, value: i64) -> Option<Explanation> {
    let Retries { from, to, messages, pause_us } = trace.retries(value)?;
    let remedy = if pause_us < MIN_RETRY_PAUSE_US {
        "Make the pause between retries longer than a reply takes, and stop once the peer has acknowledged the value."
    } else {
        "Stop retrying once the peer has acknowledged the value."
    };
    let cause = format!(
        "{} sent {value} to {} again and again, after a pause of {:.1} ms, although it had arrived. {remedy}",
        settings.id(from),
        settings.id(to),
        pause_us as f64 / 1e3
    );
    Some(Explanation { evidence: copies(value, messages.into_iter()), cause: Some(cause) })
}

/// Explains values that a node resends on a timer. The cause names the peer's handler if that never replies.
pub(crate) fn explain_repeats(settings: &Settings, trace: &Trace, repeats: &Repeats) -> Explanation {
    let Repeats { from, to, value, pause_us, .. } = *repeats;
    let sender = settings.id(from);
    let peer = settings.id(to);
    let silence =
        if trace.is_never_acknowledged(repeats) { format!("{peer} never replies to it. ") } else { String::new() };
    let remedy = format!("{silence}Forward a value only if it is new, acknowledge every copy, and then stop retrying.");
    let cause = format!(
        "{sender} sent {value} to {peer} again and again, after a pause of {:.1} s, although it had arrived. {remedy}",
        pause_us as f64 / 1e6
    );
    Explanation { evidence: copies(value, repeats.copies.iter().copied()), cause: Some(cause) }
}

/// Finds a value that circles, or that a node keeps retrying.
fn explain_forwarding_loop(settings: &Settings, trace: &Trace) -> Option<Explanation> {
    let found = trace.forwarding_loop()?;
    if let Some(retries) = explain_retries(settings, trace, found.value) {
        return Some(retries);
    }
    if let Some(repeats) = trace.endless_repeats().filter(|repeats| trace.is_never_acknowledged(repeats)) {
        return Some(explain_repeats(settings, trace, &repeats));
    }

    let crossings = on_link(trace, found.from, found.to).filter(|at| trace.journeys.carried(*at, found.value));
    let cause = format!(
        "an endless forwarding loop: {} delivered {} to {} {} times. Forward a value only if it is new, and stop \
         retrying once the peer has acknowledged it.",
        settings.id(found.from),
        found.value,
        settings.id(found.to),
        found.crossings
    );
    Some(Explanation { evidence: copies(found.value, crossings), cause: Some(cause) })
}

/// Finds a node that sends to a peer without a pause.
fn explain_restless_link(settings: &Settings, trace: &Trace) -> Option<Explanation> {
    let mut links: HashMap<_, u64> = HashMap::new();
    for message in trace.messages.iter().filter(|message| (message.from.max(message.to) as usize) < settings.seats()) {
        *links.entry((message.from as usize, message.to as usize)).or_default() += 1;
    }

    let ((from, to), count) = links.into_iter().max_by_key(|(link, count)| (*count, Reverse(*link)))?;
    let per_second = count * SECOND / trace.end_us.saturating_sub(trace.messages[0].sent_us).max(SECOND);
    if per_second < RESTLESS_LINK_PER_S {
        return None;
    }

    let from_the_middle = on_link(trace, from, to).skip(count as usize / 2).take(MAX_REPEATS);
    let evidence = Evidence::default().with(from_the_middle.map(Event::Message));
    let cause = format!(
        "{} sends to {} almost without a pause, {per_second} times per second. Wait in each round of a timer or a \
         retry loop, and do not answer replies.",
        settings.id(from),
        settings.id(to)
    );
    Some(Explanation { evidence, cause: Some(cause) })
}

/// Follows a typical value, if values travel in messages of their own. `replies` is a frequent type of reply.
fn explain_single_values(
    settings: &Settings,
    history: &History,
    trace: &Trace,
    replies: Option<&Kind>,
) -> Option<Explanation> {
    let value = typical_value(history)?;
    let mut alone = Spread::of(history, trace, value)?.carriers;
    alone.retain(|carrier| trace.journeys.values(carrier.message).is_some_and(|values| values.eq([(value, value)])));

    let sent = alone.len();
    let needed = settings.nodes - 1;
    if sent < needed || !Learning::of(history, trace).is_visible() {
        return None;
    }

    let sent_to = |node| alone.iter().filter(move |carrier| carrier.to == node).map(|carrier| carrier.message);
    let busiest = (0..settings.nodes).max_by_key(|node| sent_to(*node).count())?;
    let is_redundant = 2 * sent > 3 * needed;
    let mut cause = if is_redundant {
        format!(
            "nodes sent {value} in {sent} messages of its own, although {needed} reach every node. Forward along a \
             tree, and send several values in one message."
        )
    } else {
        format!("nodes sent {value} in {sent} messages of its own. Send several values in one message.")
    };
    if let Some(replies) = replies {
        cause += &format!(" Each `{}` counts too: acknowledge batches, not single values.", replies.name);
    }
    Some(Explanation { evidence: copies(value, sent_to(busiest)), cause: Some(cause) })
}

/// The first few messages with the same value.
fn copies(value: i64, messages: impl Iterator<Item = usize>) -> Evidence {
    let note = |(message, number)| {
        (Event::Message(message), if number == 1 { String::new() } else { format!("{value} again") })
    };
    Evidence { events: messages.zip(1..=MAX_REPEATS).map(note).collect(), ..Evidence::of_value(value) }
}
