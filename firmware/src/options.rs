//! The command line: the subset of the process's options that applies here.

use rumormill_core::config::{Config, FANOUT, INCARNATION_MAX, INTERVAL_MS, Strategy, Workload};

use crate::board::{self, host};

/// The error message for an invalid command line.
pub(crate) type UsageError = &'static str;

/// The maximum length of the command line.
const BYTES: usize = 256;

/// Returns `config` with the command line applied. Seed and incarnation default to values from the board.
pub(crate) fn read(mut config: Config) -> Result<Config, UsageError> {
    let mut memory = [0; BYTES];
    let line = host::command_line(&mut memory).ok_or("the command line must be ASCII, up to 255 bytes")?;

    let mut incarnation = None;
    let mut seed = None;
    // The first word is the name of the program.
    let mut words = line.split_ascii_whitespace().skip(1);
    while let Some(word) = words.next() {
        let (name, value) = match word.split_once('=') {
            Some((name, value)) => (name, value),
            None => (word, words.next().ok_or("an option without a value")?),
        };

        match name {
            "--workload" => config.workload = Some(parse_workload(value)?),
            "--strategy" => config.strategy = parse_strategy(value)?,
            "--fanout" => config.fanout = parse_number(value, FANOUT).ok_or("--fanout must be from 1 to 255")?,
            "--gossip-interval-ms" => {
                let ms = parse_number(value, INTERVAL_MS).ok_or("--gossip-interval-ms must be from 1 to 60000")?;
                config.gossip_interval_ms = Some(ms);
            }
            "--seed" => seed = Some(parse_unsigned(value).ok_or("--seed must be a 64-bit integer")?),
            "--incarnation" => {
                let error = "--incarnation must be from 0 to 9007199254740991";
                incarnation = Some(parse_unsigned(value).filter(|number| *number <= INCARNATION_MAX).ok_or(error)?);
            }
            #[cfg(feature = "sabotage")]
            "--sabotage" => host::sabotage(value),
            _ => return Err("allowed: --workload, --strategy, --fanout, --gossip-interval-ms, --seed, --incarnation"),
        }
    }

    config.incarnation =
        incarnation.or_else(board::boot_count).ok_or("needs --incarnation or a boot count in flash")?;
    config.seed = seed.unwrap_or_else(board::id);
    Ok(config)
}

/// Like `str::parse`, which would add a second copy of its code.
fn parse_unsigned(text: &str) -> Option<u64> {
    let ([b'+', digits @ ..] | digits) = text.as_bytes();
    if digits.is_empty() {
        return None;
    }

    let mut number = 0_u64;
    for byte in digits {
        let digit = char::from(*byte).to_digit(10)?;
        number = number.checked_mul(10)?.checked_add(digit.into())?;
    }
    Some(number)
}

fn parse_number<T: TryFrom<u64>>(text: &str, (min, max): (u32, u32)) -> Option<T> {
    let number = parse_unsigned(text).filter(|number| (min.into()..=max.into()).contains(number))?;
    T::try_from(number).ok()
}

fn parse_workload(name: &str) -> Result<Workload, UsageError> {
    Workload::ALL
        .into_iter()
        .find(|workload| workload.name() == name)
        .ok_or("--workload must be broadcast, g-set, g-counter, pn-counter, kv, echo, unique-ids or txn-rw-register")
}

fn parse_strategy(name: &str) -> Result<Strategy, UsageError> {
    Strategy::ALL.into_iter().find(|strategy| strategy.name() == name).ok_or("--strategy must be rumor or relay")
}
