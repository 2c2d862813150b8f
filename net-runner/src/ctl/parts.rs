//! Writes an entry that takes several lines of `/import`.

use std::sync::Once;

use hyper::Method;

use super::call::Node;
use super::failure::{Failure, FailureKind};
use super::outcome::{Outcome, import_outcomes};
use super::progress::warn;

const PATH: &str = "/import/key";

/// Writes the lines of a collection, or of a counter with a window. The node changes nothing until it has them all.
pub(super) async fn write(
    node: &Node<'_>,
    lines: impl Iterator<Item = Result<Vec<u8>, String>>,
) -> Result<Outcome, Failure> {
    static WARNING: Once = Once::new();
    if node.supports(Method::POST, PATH).await? {
        return match node.post_stream(PATH, lines).await {
            Ok(reply) => Ok(outcome(&reply)),
            // The node may have exited while it was writing.
            Err(Failure { why, kind: FailureKind::MaybeExecuted }) => Ok(Outcome::Unknown(why)),
            Err(failure) => Err(failure),
        };
    }

    WARNING.call_once(|| {
        warn("before version 0.1.4, a node writes some keys in parts; do not interrupt the import");
    });

    for (at, line) in lines.enumerate() {
        let result = async { Ok(outcome(&node.change(Method::POST, "/import", line?).await?)) }.await;
        match result {
            Ok(Outcome::Written) => {}
            Ok(Outcome::NotWritten(_)) if at == 0 => return result,
            Ok(Outcome::Expired | Outcome::Partial(_)) => return result,
            Ok(Outcome::NotWritten(why) | Outcome::Unknown(why)) | Err(Failure { why, .. }) => {
                return Ok(Outcome::Partial(why));
            }
        }
    }
    Ok(Outcome::Written)
}

fn outcome(reply: &str) -> Outcome {
    import_outcomes(reply).next().unwrap_or_else(|| Outcome::Unknown("the node did not answer in time".into()))
}
