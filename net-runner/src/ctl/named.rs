//! Commands for named counters and sets.

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::call::Node;
use super::failure::Failure;
use super::many;
use super::options::{Counters, Sets, ttl_parameter};
use super::show::{cell, plain, render_unless_json, row};

/// Formats a list as lines or as JSON.
async fn list(node: &Node<'_>, path: &str, is_json: bool, line: impl Fn(&Value) -> String) -> Result<String, Failure> {
    if is_json {
        return node.find(&format!("{path}?limit=100000")).await;
    }
    let entries = many::items(node, path, "entries").await?;
    Ok(entries.iter().map(|entry| line(entry) + "\n").collect())
}

/// `ctl counters`.
pub(super) async fn counters(node: &Node<'_>, command: Option<&Counters>, is_json: bool) -> Result<String, Failure> {
    let path = |name: &str| format!("/counters/{}", utf8_percent_encode(name, NON_ALPHANUMERIC));
    match command {
        None => {
            let line = |entry: &Value| row(&plain(&entry["counter"]), &plain(&entry["value"]));
            list(node, "/counters", is_json, line).await
        }
        Some(Counters::Get { name }) => Ok(node.find(&path(name)).await? + "\n"),
        Some(Counters::Add { name, delta, ttl }) => {
            let path = path(name) + &ttl.map_or_default(|ttl| format!("?ttl={}", ttl_parameter(ttl)));
            let answer = node.add(&path, delta.to_string()).await?;
            Ok(render_unless_json(answer, is_json, |answer| plain(&answer["value"]) + "\n"))
        }
        Some(Counters::Remove { name }) => change(node, Method::DELETE, &path(name), is_json).await,
    }
}

/// `ctl sets`.
pub(super) async fn sets(node: &Node<'_>, command: Option<&Sets>, is_json: bool) -> Result<String, Failure> {
    let set = |name: &str| format!("/sets/{}", utf8_percent_encode(name, NON_ALPHANUMERIC));
    let path = |name: &str, element: &str| format!("{}/{}", set(name), utf8_percent_encode(element, NON_ALPHANUMERIC));
    let copies = |members: &Option<String>| {
        let encoded = members.as_ref().map(|members| utf8_percent_encode(members, NON_ALPHANUMERIC));
        encoded.map_or_default(|members| format!("?members={members}"))
    };

    match command {
        None => {
            let line = |entry: &Value| row(&plain(&entry["set"]), &plain(&entry["count"]));
            list(node, "/sets", is_json, line).await
        }
        Some(Sets::Get { name }) => list(node, &set(name), is_json, |entry| cell(&plain(&entry["value"]))).await,
        Some(Sets::Has { name, element }) => {
            let answer = node.find(&path(name, element)).await?;
            Ok(if is_json { answer } else { "yes\n".into() })
        }
        Some(Sets::Add { name, element, members }) => {
            change(node, Method::PUT, &(path(name, element) + &copies(members)), is_json).await
        }
        Some(Sets::Remove { name, element: Some(element), members, .. }) => {
            change(node, Method::DELETE, &(path(name, element) + &copies(members)), is_json).await
        }
        Some(Sets::Remove { name, element: None, .. }) => {
            change(node, Method::DELETE, &(set(name) + "?all"), is_json).await
        }
    }
}

async fn change(node: &Node<'_>, method: Method, path: &str, is_json: bool) -> Result<String, Failure> {
    let answer = node.change(method, path, String::new()).await?;
    Ok(if is_json { answer } else { "ok\n".into() })
}
