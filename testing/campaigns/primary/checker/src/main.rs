//! Reads the histories of keys from stdin, one JSON array per line, and prints whether each is linearizable.

use std::error::Error;
use std::time::Duration;

use porcupine_rs::{Model, Operation, check_operations_timeout};
use serde::Deserialize;

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// With the value that it has seen.
    Read(Option<i64>),
    /// `None` deletes.
    Write(Option<i64>),
    /// Adds 1, with the sum if it was answered.
    Increment(Option<i64>),
}

/// The start, the end if there was a reply, and the request.
type Entry = (i64, Option<i64>, Request);

#[derive(Clone, Debug)]
struct Key;

impl Model for Key {
    type State = Option<i64>;
    type Op = Request;
    type Metadata = ();

    fn init() -> Option<i64> {
        None
    }

    fn step(value: &Option<i64>, request: &Request) -> (bool, Option<i64>) {
        match *request {
            Request::Read(seen) => (seen == *value, *value),
            Request::Write(new) => (true, new),
            Request::Increment(seen) => {
                let sum = value.unwrap_or(0) + 1;
                (seen.is_none_or(|seen| seen == sum), Some(sum))
            }
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    for line in std::io::stdin().lines() {
        let operation = |(call_time, end, op): Entry| Operation::<Key> {
            client_id: None,
            call_time,
            // A request without a reply may take effect at any later time, or after all others, which is never.
            return_time: end.unwrap_or(i64::MAX),
            op,
            metadata: None,
        };
        let history: Vec<_> = serde_json::from_str::<Vec<Entry>>(&line?)?.into_iter().map(operation).collect();
        println!("{:?}", check_operations_timeout(&history, TIMEOUT));
    }
    Ok(())
}
