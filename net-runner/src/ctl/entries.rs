//! Commands within a key: increments, and single fields, set members and scores.

use std::ffi::OsString;
use std::time::Duration;

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};
use serde_json::Value;

use super::call::Node;
use super::failure::Failure;
use super::options::{Database, Selector, ttl_parameter};
use super::response::found;
use super::show::{plain, render_unless_json};
use super::{many, typed};

/// A key, or one entry of it.
pub(super) struct Target<'a> {
    pub(super) key: &'a str,
    pub(super) database: Database,
    pub(super) selector: &'a Selector,
}

impl Target<'_> {
    fn path(&self, ttl: Option<Duration>, members: Option<&str>) -> String {
        let Selector { field, element, score_of } = self.selector;
        let encoded = |name: &Option<OsString>| {
            name.as_ref().map(|name| percent_encode(name.as_encoded_bytes(), NON_ALPHANUMERIC).to_string())
        };
        let parameters = [
            ("field", encoded(field)),
            ("element", encoded(element)),
            ("score_of", encoded(score_of)),
            ("ttl", ttl.map(ttl_parameter)),
            ("members", members.map(|members| utf8_percent_encode(members, NON_ALPHANUMERIC).to_string())),
        ];
        let given = parameters.into_iter().filter_map(|(name, value)| Some(format!("&{name}={}", value?)));
        many::key_path(self.key, self.database.number()) + &given.collect::<String>()
    }

    /// `ctl get` with a selector.
    pub(super) async fn get(&self, node: &Node<'_>, is_raw: bool, is_json: bool) -> Result<String, Failure> {
        let (status, body) = node.fetch(&self.path(None, None)).await?;
        let value = found(status, body)?;
        if self.selector.element.is_some() && !is_raw && !is_json {
            return Ok("yes\n".into());
        }
        typed::string(self.key, &value, is_raw, is_json)
    }

    /// `ctl incr`, and `ctl put` or `ctl delete` with a selector.
    pub(super) async fn edit(
        &self,
        node: &Node<'_>,
        method: Method,
        body: Vec<u8>,
        ttl: Option<Duration>,
        members: Option<&str>,
        is_json: bool,
    ) -> Result<String, Failure> {
        let path = self.path(ttl, members);
        let answer = if method == Method::POST {
            node.add(&path, body).await?
        } else {
            node.change(method, &path, body).await?
        };
        let value_or_ok = |answer: &Value| answer.get("value").map_or_else(|| "ok".into(), plain) + "\n";
        Ok(render_unless_json(answer, is_json, value_or_ok))
    }
}
