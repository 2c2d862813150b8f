//! The commands of monitoring tools, other than `INFO`.

use std::fmt::Write as _;

use rumormill_cluster::front_end::access::Role;

use crate::clients::{Activity, Profile};
use crate::context::{Context, Keyword, integer};
use crate::error::{Error, Result, quoted};
use crate::parser::Args;
use crate::refusals::unknown_subcommand;

/// About what a key, and a field or member, take in the store apart from their strings.
const ENTRY_BYTES: usize = rumormill_cluster::front_end::SERVICE_ENTRY_BYTES;
const MEMBER_BYTES: usize = 23;
/// The fields or members from which `MEMORY USAGE` estimates by default, and at most.
const SAMPLES: usize = 5;
const SAMPLES_MAX: usize = 1_024;

/// Appends a line of `CLIENT LIST`. Some clients require the fields that describe the internals of Redis.
fn describe(id: u64, profile: &Profile, activity: &Activity, text: &mut String) {
    let remote = profile.remote_address(id);
    let local = profile.local_address();
    let channels = activity.subscribed_channels;
    let patterns = activity.subscribed_patterns;
    let flags = [(activity.queued.is_some(), "x"), (activity.is_blocked, "b"), (activity.is_subscribed(), "P")];
    let flags: String = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();

    // Writing to a `String` cannot fail.
    let _ = writeln!(
        text,
        "id={id} addr={remote} laddr={local} fd=-1 name={} age={} idle={} flags={} db={} sub={channels} \
         psub={patterns} ssub=0 multi={} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 \
         tot-mem={} events=r cmd={} user=default redir=-1 resp={}",
        String::from_utf8_lossy(&activity.name),
        profile.connected.elapsed().as_secs(),
        activity.at.unwrap_or(profile.connected).elapsed().as_secs(),
        if flags.is_empty() { "N" } else { &flags },
        activity.database,
        activity.queued.map_or(-1, |queued| queued as i64),
        activity.memory,
        activity.command.unwrap_or("NULL"),
        if activity.is_resp3 { 3 } else { 2 },
    );
}

/// The `TYPE` option of `CLIENT LIST` and `CLIENT KILL`.
#[derive(Clone, Copy)]
enum ClientType {
    Normal,
    Subscriber,
    /// A master or a replica, which no client is.
    Replication,
}

impl ClientType {
    fn parse(name: &[u8]) -> Result<Self> {
        match Keyword::new(name).bytes() {
            b"normal" => Ok(Self::Normal),
            b"pubsub" => Ok(Self::Subscriber),
            b"master" | b"replica" | b"slave" => Ok(Self::Replication),
            _ => Err(Error::new(format!("ERR Unknown client type '{}'", quoted(name)))),
        }
    }

    fn matches(self, profile: &Profile) -> bool {
        match self {
            Self::Normal => !profile.activity().is_subscribed(),
            Self::Subscriber => profile.activity().is_subscribed(),
            Self::Replication => false,
        }
    }
}

/// `CLIENT LIST` and `CLIENT INFO`.
pub(super) fn list_clients(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let is_info = args.get(1).eq_ignore_ascii_case(b"info");
    let mut ids = Vec::new();
    let mut client_type = None;
    match (Keyword::new(args.get(2)).bytes(), args.len()) {
        (_, 2) if is_info => ids.push(cx.client.id as i64),
        (_, 2) => {}
        (b"type", 4) => client_type = Some(ClientType::parse(args.get(3))?),
        (b"id", 4..) => {
            ids =
                args.skip(3).map(integer).collect::<Result<_>>().map_err(|_| Error::fixed("ERR Invalid client ID"))?;
        }
        _ => return Err(Error::SYNTAX),
    }
    ids.sort_unstable();

    // This connection's own line would otherwise show the state before its batch.
    let command = if is_info { "client|info" } else { "client|list" };
    drop(cx.client.publish_activity(cx.out, Some(command)));

    let mut text = String::new();
    for (&id, profile) in cx.shared.clients.all().iter() {
        let has_type = client_type.is_none_or(|client_type| client_type.matches(profile));
        let has_id = ids.is_empty() || ids.binary_search(&(id as i64)).is_ok();
        if has_type && has_id {
            describe(id, profile, &profile.activity(), &mut text);
        }
    }
    cx.out.verbatim(&text);
    Ok(())
}

/// The options of `CLIENT KILL`. A connection has to match all of them.
#[derive(Default)]
struct KillFilter<'a> {
    remote_address: Option<&'a [u8]>,
    local_address: Option<&'a [u8]>,
    client_type: Option<ClientType>,
    id: Option<u64>,
    skips_self: bool,
}

impl<'a> KillFilter<'a> {
    /// As in Redis, a repeated option replaces the earlier one.
    fn parse(args: Args<'a>) -> Result<Self> {
        if !args.len().is_multiple_of(2) {
            return Err(Error::SYNTAX);
        }

        let mut filter = Self { skips_self: true, ..Self::default() };
        for (option, value) in args.pairs(2) {
            match (Keyword::new(option).bytes(), Keyword::new(value).bytes()) {
                (b"addr", _) => filter.remote_address = Some(value),
                (b"laddr", _) => filter.local_address = Some(value),
                (b"type", _) => filter.client_type = Some(ClientType::parse(value)?),
                (b"id", _) => match integer(value) {
                    Ok(id @ 1..) => filter.id = Some(id as u64),
                    _ => return Err(Error::fixed("ERR client-id should be greater than 0")),
                },
                (b"user", _) if value == b"default" => {}
                (b"user", _) => return Err(Error::new(format!("ERR No such user '{}'", quoted(value)))),
                (b"skipme", choice @ (b"yes" | b"no")) => filter.skips_self = choice == b"yes",
                _ => return Err(Error::SYNTAX),
            }
        }
        Ok(filter)
    }

    fn matches(&self, id: u64, profile: &Profile) -> bool {
        self.remote_address.is_none_or(|wanted| profile.remote_address(id).as_bytes() == wanted)
            && self.local_address.is_none_or(|wanted| profile.local_address().as_bytes() == wanted)
            && self.client_type.is_none_or(|wanted| wanted.matches(profile))
            && self.id.is_none_or(|wanted| id == wanted)
    }
}

/// `CLIENT KILL`. The old form takes one address.
pub(super) fn kill_clients(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    cx.client.require(Role::Admin, b"client|kill")?;
    let is_old_form = args.len() == 3;
    let filter = if is_old_form {
        KillFilter { remote_address: Some(args.get(2)), ..KillFilter::default() }
    } else {
        KillFilter::parse(args)?
    };
    let own_id = cx.client.id;
    let is_selected = |id, profile: &Profile| !(filter.skips_self && id == own_id) && filter.matches(id, profile);

    let mut killed = 0_usize;
    for (id, profile) in cx.shared.clients.all().extract_if(.., |id, profile| is_selected(*id, profile)) {
        if id == own_id {
            cx.client.is_closing = true;
        } else {
            profile.killed.notify_one();
        }
        killed += 1;
    }

    if !is_old_form {
        cx.out.count(killed);
    } else if killed > 0 {
        cx.out.ok();
    } else {
        return Err(Error::fixed("ERR No such client"));
    }
    Ok(())
}

pub(crate) fn slowlog(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let mut slow = cx.shared.stats.slow();
    match (Keyword::new(args.get(1)).bytes(), args.len()) {
        (b"len", 2) => cx.out.count(slow.len()),
        (b"reset", 2) => {
            cx.client.require(Role::Write, b"slowlog|reset")?;
            slow.clear();
            cx.out.ok();
        }
        (b"get", 2 | 3) => {
            let count = if args.len() == 2 { Some(10) } else { integer(args.get(2)).ok().filter(|count| *count >= -1) };
            let count = count.ok_or(Error::fixed("ERR count should be greater than or equal to -1"))?;
            let count = usize::try_from(count).unwrap_or(usize::MAX).min(slow.len());
            // Arguments are data, which a token for metrics may not read.
            let shown = if cx.client.role >= Some(Role::Read) { usize::MAX } else { 1 };

            cx.out.array(count);
            for entry in slow.iter().take(count) {
                cx.out.array(6);
                for number in [entry.id, entry.unix_s, entry.duration.as_micros() as u64] {
                    cx.out.integer(number as i64);
                }
                cx.out.array(entry.arguments.len().min(shown));
                for argument in entry.arguments.iter().take(shown) {
                    cx.out.bulk(argument);
                }
                cx.out.bulk(entry.address.as_bytes());
                cx.out.bulk(&entry.client_name);
            }
        }
        _ => return Err(unknown_subcommand(args, "SLOWLOG GET, LEN and RESET")),
    }
    Ok(())
}

/// `MEMORY USAGE`, which is an estimate.
pub(crate) fn memory(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let samples = match (Keyword::new(args.get(1)).bytes(), Keyword::new(args.get(3)).bytes(), args.len()) {
        (b"usage", _, 3) => SAMPLES,
        (b"usage", b"samples", 5) => match usize::try_from(integer(args.get(4))?).map_err(|_| Error::SYNTAX)? {
            0 => SAMPLES_MAX,
            samples => samples.min(SAMPLES_MAX),
        },
        (b"usage", _, 4..) => return Err(Error::SYNTAX),
        _ => return Err(unknown_subcommand(args, "MEMORY USAGE, and INFO memory")),
    };

    let key = cx.key(args.get(2));
    let Some(found) = cx.tx.get(&key) else {
        cx.out.null();
        return Ok(());
    };

    let (sample, _) = found.scan_bytes(0, samples);
    let strings = sample.iter().map(|[name, value]| name.len() + value.len());
    let member_bytes = MEMBER_BYTES + strings.sum::<usize>() / sample.len().max(1);
    cx.out.count(ENTRY_BYTES + key.as_str().len() + found.string_len() + member_bytes * found.len_at_most());
    Ok(())
}

/// The latency monitor is off, as it is by default in Redis.
pub(crate) fn latency(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    match Keyword::new(args.get(1)).bytes() {
        b"latest" | b"history" => cx.out.array(0),
        b"histogram" => cx.out.map(0),
        b"reset" => cx.out.integer(0),
        _ => return Err(unknown_subcommand(args, "LATENCY LATEST, HISTORY, HISTOGRAM and RESET. Use SLOWLOG")),
    }
    Ok(())
}

/// Every node accepts writes, and none is a replica in the sense of Redis.
pub(crate) fn role(cx: &mut Context<'_, '_>, _: Args<'_>) -> Result {
    cx.out.array(3);
    cx.out.bulk(b"master");
    cx.out.integer(0);
    cx.out.array(0);
    Ok(())
}

/// `MODULE LIST`, with which tools look for extensions.
pub(crate) fn module(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    if !args.get(1).eq_ignore_ascii_case(b"list") {
        return Err(unknown_subcommand(args, "MODULE LIST"));
    }
    cx.out.array(0);
    Ok(())
}
