//! Resolves the builder's options: a value set in code wins over the environment, which wins over the default.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Options, Strategy};
use rumormill_store::node::Disk;
use rumormill_store::path::{expand_home, is_off};

use crate::clock::Clock;
use crate::config::address::{PORT, seed};
use crate::config::data_dir::{describe_other_names, other_names};
use crate::config::duration::{parse_duration, parse_millis};
use crate::config::{Config, PROFILES};
use crate::error::Error;
use crate::identity::{BadIdentity, Identity, check_name, host_name, read_key, read_secret};
use crate::memory::eviction::Policy;
use crate::memory::{Memory, MemoryOptions, parse_budget};
use crate::protocol::{check_labels, cluster_name, labels};

/// The default limit for a key or value, in bytes of JSON.
const TEXT_BYTES: usize = 64 << 10;
/// Long enough for a member to restart.
const EVICT_AFTER_MIN: Duration = Duration::from_mins(1);

/// Options are identified by the name of their environment variable without `RUMORMILL_`.
#[derive(Clone, Default)]
pub(super) struct Settings {
    pub(super) reads_env: bool,
    pub(super) values: BTreeMap<&'static str, String>,
    pub(super) lists: BTreeMap<&'static str, Vec<String>>,
    pub(super) paths: BTreeMap<&'static str, PathBuf>,
    pub(super) labels: BTreeMap<String, String>,
}

pub(super) fn invalid(why: impl Display) -> Error {
    Error::Options(why.to_string())
}

fn parse<T: FromStr>(option: &str, text: &str) -> Result<T, Error> {
    text.trim().parse().map_err(|_| invalid(format!("RUMORMILL_{option}: {text:?} is not a valid value")))
}

impl Settings {
    fn env(&self, option: &str) -> Option<String> {
        if !self.reads_env {
            return None;
        }
        std::env::var(format!("RUMORMILL_{option}")).ok().filter(|value| !value.trim().is_empty())
    }

    fn text(&self, option: &str) -> Option<String> {
        self.values.get(option).cloned().or_else(|| self.env(option))
    }

    fn path(&self, option: &str) -> Result<Option<PathBuf>, Error> {
        let path = self.paths.get(option).cloned().or_else(|| self.env(option).map(Into::into));
        path.map(|path| expand_home(&path).map_err(invalid)).transpose()
    }

    fn parsed<T>(&self, option: &str, parse: fn(&str) -> Result<T, String>) -> Result<Option<T>, Error> {
        let Some(text) = self.text(option) else { return Ok(None) };
        let value = parse(&text).map_err(|why| invalid(format!("RUMORMILL_{option}: {why}")))?;
        Ok(Some(value))
    }

    fn list(&self, option: &str) -> Vec<String> {
        if let Some(list) = self.lists.get(option) {
            return list.clone();
        }
        let value = self.env(option).unwrap_or_default();
        value.split(',').map(|part| part.trim().to_owned()).filter(|part| !part.is_empty()).collect()
    }

    fn number<T: FromStr>(&self, option: &str) -> Result<Option<T>, Error> {
        self.text(option).map(|text| parse(option, &text)).transpose()
    }

    fn addresses(&self, option: &str) -> Result<Vec<SocketAddr>, Error> {
        let wrong = |text| {
            invalid(format!("RUMORMILL_{option}: {text:?} must be an address and a port, such as 127.0.0.1:7117"))
        };
        self.list(option).into_iter().map(|text| text.parse().map_err(|_| wrong(text))).collect()
    }

    pub(super) fn listen(&self) -> Result<Vec<SocketAddr>, Error> {
        let addresses = self.addresses("LISTEN")?;
        Ok(if addresses.is_empty() { vec![(Ipv4Addr::UNSPECIFIED, PORT).into()] } else { addresses })
    }

    /// Reads the file that an option names. Any credential set in code hides all files in the environment.
    fn read_credential(
        &self,
        option: &str,
        read: fn(&Path) -> Result<String, BadIdentity>,
    ) -> Result<Option<String>, Error> {
        let has_credential_in_code =
            self.values.contains_key("SECRET") || self.paths.keys().any(|option| option.ends_with("_FILE"));
        if has_credential_in_code && !self.paths.contains_key(option) {
            return Ok(None);
        }

        let Some(path) = self.path(option)? else { return Ok(None) };
        read(&path).map(Some).map_err(invalid)
    }

    pub(super) fn identity(&self, name: &str) -> Result<Identity, Error> {
        if let Some(key) = self.read_credential("KEY_FILE", read_key)? {
            return Identity::listed(&key, &self.list("PEER")).map_err(invalid);
        }

        let from_file = self.read_credential("SECRET_FILE", read_secret)?;
        let secret = from_file.or_else(|| self.text("SECRET")).ok_or_else(|| {
            invalid(
                "the cluster needs a shared secret: set `Builder::secret`, RUMORMILL_SECRET or RUMORMILL_SECRET_FILE",
            )
        })?;
        Identity::derived(&secret, name).map_err(invalid)
    }

    pub(super) fn config(&self) -> Result<Config, Error> {
        let mut name = self.text("NAME");
        let uses_host_name = name.is_none() && self.reads_env;
        if uses_host_name {
            name = host_name();
        }
        let name = name.ok_or_else(|| invalid("the node needs a name: RUMORMILL_NAME is not set"))?;
        check_name(&name).map_err(invalid)?;

        let mut labels = labels(&self.list("LABEL")).map_err(|why| invalid(format!("RUMORMILL_LABEL: {why}")))?;
        labels.extend(self.labels.clone());
        check_labels(&labels).map_err(invalid)?;

        let evict_after = self.parsed("FORGET_AFTER", parse_duration)?;
        if evict_after.is_some_and(|after| after < EVICT_AFTER_MIN) {
            return Err(invalid("forget_after: members can be evicted after 60 s at the earliest"));
        }

        let data_dir = self.path("DATA_DIR")?.filter(|path| !is_off(path));
        if uses_host_name && let Some(data_dir) = &data_dir {
            let others = other_names(data_dir, &name);
            if !others.is_empty() {
                return Err(invalid(describe_other_names(data_dir, &name, &others)));
            }
        }

        let mut core = self.core()?;
        let memory_options = self.memory_options()?;
        let memory = core.limits.as_mut().map(|limits| Memory::derive(memory_options, limits));

        let parse_seed = |text: String| seed(&text).map_err(|why| invalid_seed(&text, &why));
        Ok(Config {
            memory,
            disk: Disk::new(data_dir),
            eviction: self.choice("EVICTION", &Policy::ALL.map(|policy| (policy.name(), policy)))?.unwrap_or_default(),
            cluster_name: self.text("CLUSTER_NAME").map(|name| cluster_name(&name)).transpose().map_err(invalid)?,
            seeds: self.list("JOIN").into_iter().map(parse_seed).collect::<Result<_, _>>()?,
            advertise: self.addresses("ADVERTISE")?,
            labels,
            expected_members: self.number("EXPECT_MEMBERS")?.unwrap_or(1),
            evict_after,
            is_embedded: true,
            ..Config::new(&name, core)
        })
    }

    fn memory_options(&self) -> Result<MemoryOptions, Error> {
        let has = |option| self.text(option).is_some();
        Ok(MemoryOptions {
            max_memory: self.parsed("MAX_MEMORY", parse_budget)?,
            has_keys: has("MAX_KEYS"),
            has_store_text_bytes: has("MAX_STORE_TEXT_BYTES"),
            has_values: has("MAX_VALUES"),
            has_set_text_bytes: has("MAX_SET_TEXT_BYTES"),
            is_embedded: true,
        })
    }

    /// The capacities before the memory budget is applied.
    fn limits(&self) -> Result<Limits, Error> {
        let mut limits = Limits { text_bytes: TEXT_BYTES, payload_bytes: 8 * TEXT_BYTES, ..Heap::LIMITS };
        for (option, limit) in [
            ("MAX_VALUES", &mut limits.values),
            ("MAX_SET_TEXT_BYTES", &mut limits.set_text_bytes),
            ("MAX_KEYS", &mut limits.keys),
            ("MAX_TEXT_BYTES", &mut limits.text_bytes),
            ("MAX_ID_BYTES", &mut limits.id_bytes),
            ("MAX_NODES", &mut limits.nodes),
            ("MAX_KNOWN_PEERS", &mut limits.known_peers),
            ("MAX_RUMORS", &mut limits.rumors),
            ("MAX_PAYLOAD_BYTES", &mut limits.payload_bytes),
        ] {
            *limit = self.number(option)?.unwrap_or(*limit);
            // The core adds limits together while it validates them.
            if u32::try_from(*limit).is_err() {
                return Err(invalid(format!("RUMORMILL_{option}: {limit} is too large")));
            }
        }

        // By default, every key and value can have the core's default length.
        let default = limits.keys.saturating_mul(2 * Heap::LIMITS.text_bytes).max(Heap::LIMITS.store_text_bytes);
        limits.store_text_bytes = self.number("MAX_STORE_TEXT_BYTES")?.unwrap_or(default);
        Ok(limits)
    }

    /// Looks up an option that names one of several choices.
    fn choice<T: Copy>(&self, option: &str, choices: &[(&str, T)]) -> Result<Option<T>, Error> {
        let Some(name) = self.text(option) else { return Ok(None) };
        if let Some((_, choice)) = choices.iter().find(|(known, _)| known.eq_ignore_ascii_case(name.trim())) {
            return Ok(Some(*choice));
        }

        let kind = option.to_lowercase();
        let names: Vec<_> = choices.iter().map(|(name, _)| *name).collect();
        Err(invalid(format!("RUMORMILL_{option}: there is no {kind} {name}. Allowed: {}", names.join(", "))))
    }

    fn core(&self) -> Result<Options, Error> {
        let strategy = self.choice("STRATEGY", &Strategy::ALL.map(|strategy| (strategy.name(), strategy)))?;
        let profile_interval_ms = self.choice("PROFILE", &PROFILES)?.flatten();
        // The core rejects an interval that is too long.
        let interval_ms = self.parsed("GOSSIP_INTERVAL_MS", parse_millis)?.map(|ms| ms.try_into().unwrap_or(u32::MAX));

        let mut seed = [0; 8];
        // If the system has no randomness, the clock alone seeds the node.
        let _ = getrandom::fill(&mut seed);
        let now_us = Clock::system().wall_us();

        let default = rumormill_core::Config::default();
        let mut options = Options::new(rumormill_core::Config {
            strategy: strategy.unwrap_or(Strategy::Relay),
            fanout: self.number("FANOUT")?.unwrap_or(default.fanout),
            gossip_interval_ms: interval_ms.or(profile_interval_ms),
            max_message_bytes: self.number("MAX_MESSAGE_BYTES")?.unwrap_or(default.max_message_bytes),
            max_clock_ahead_ms: self.parsed("MAX_CLOCK_AHEAD_MS", parse_millis)?.unwrap_or(default.max_clock_ahead_ms),
            incarnation: now_us,
            seed: u64::from_le_bytes(seed) ^ now_us,
            ..default
        });
        options.limits = Some(self.limits()?);
        options.adaptive_interval = profile_interval_ms.is_none();
        Ok(options)
    }
}

fn invalid_seed(text: &str, why: &str) -> Error {
    // A URL is not quoted, because it may contain a password.
    if text.contains("://") {
        return invalid("join: a seed must be [NAME@]HOST[:PORT], not a URL".to_owned());
    }
    invalid(format!("join {text:?}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_seed_is_quoted_unless_it_is_a_url() {
        for (text, is_quoted) in [("redis://user:hunter2@cache:6379", false), ("hunter2@", true)] {
            let error = invalid_seed(text, &seed(text).unwrap_err()).to_string();
            assert_eq!(error.contains("hunter2"), is_quoted, "{error}");
        }
    }
}
