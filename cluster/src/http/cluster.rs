//! `/members`, `/leave`, `/failover` and `/links`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use rumormill_core::{ServiceApi as _, Standing};
use serde_json::{Value as Json, json};
use tokio::time::{sleep, timeout};

use super::problem::{Problem, UNAVAILABLE};
use super::response::json;
use super::{App, Reply};
use crate::config::address::{Target, host_with_port};
use crate::identity::check_name;
use crate::peers::ConnectionInfo;
use crate::replica::Op;
use crate::transport::CloseReason;

pub(super) async fn members(State(app): State<App>) -> Reply {
    let standings = app.handle.inspect(|member, now| {
        let standing = |node| {
            let Standing { session, agrees, unanswered, heard_ms, .. } = member.standing(node, now.at);
            let fields = json!({"session": session, "agrees": agrees, "unanswered": unanswered, "heard_ms": heard_ms});
            (member.id(node).to_owned(), fields)
        };
        member.member_indices().map(standing).collect::<Json>()
    });
    let mut reply = json!({"members": standings.await?});

    let connections = app.handle.connections().await?;
    let known = app.handle.status().members();
    for (name, member) in reply["members"].as_object_mut().into_iter().flatten() {
        let connection = connections.iter().find(|connection| *connection.name == **name);
        let is_me = **name == *app.handle.name();
        member["reachable"] = (is_me || connection.is_some()).into();

        // The known members are sorted by name.
        let known = known.binary_search_by(|known| known.name().cmp(name)).ok().map(|at| &known[at]);
        let known = known.and_then(|known| serde_json::to_value(known).ok());
        for field in ["seconds", "ready", "address", "round_trip_ms", "labels"] {
            member[field] = known.as_ref().map_or(Json::Null, |known| known[field].clone());
        }

        if let Some(connection) = connection {
            member["version"] = connection.version.as_deref().into();
            member["secret"] = connection.secret.into();
        } else {
            member["version"] = is_me.then_some(env!("CARGO_PKG_VERSION")).into();
            // A node uses the first of its secrets.
            member["secret"] = is_me.then_some(1).into();
        }
    }

    let primary = app.handle.status().primary();
    if primary.is_some() || app.handle.status().role.is_on() {
        reply["redis_primary"] = primary.as_deref().into();
        let voters = app.handle.status().process().election.voters(app.handle.status().role.mode);
        reply["redis_voters"] = voters.iter().flat_map(|voters| voters.names()).map(|name| &**name).collect();
    }
    Ok(json(&reply))
}

/// How long to wait for a new member's handshake, which reports the size of its cluster.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds a member. The body may contain its address; otherwise the node has to dial a member itself. If it belongs to another
/// cluster, the two merge, so the response reports the size of both.
pub(super) async fn join(State(app): State<App>, Path(name): Path<String>, body: String) -> Reply {
    check_name(&name).map_err(|why| Problem::bad(why.to_string()))?;
    let host = match body.trim() {
        "" => None,
        host => Some(host_with_port(host.trim_matches('"')).map_err(Problem::bad)?.into()),
    };
    if let Some(host) = &host
        && app.handle.has_other_cluster_name(name.as_str().into(), Arc::clone(host)).await?
    {
        let detail = format!("{name} was not added: {}", CloseReason::OtherClusterName.text());
        return Err(Problem::new(StatusCode::CONFLICT, detail));
    }

    let before = app.handle.status().replica().members.clone();
    app.handle.execute(Op::Join { name: name.clone() }).await?;
    app.handle.connect(Target { name: name.as_str().into(), host }).await?;

    let mut reply = json!({});
    if !before.contains(&*name) {
        reply["members"] = before.len().into();
        if let Ok(Some(connection)) = timeout(CONNECT_TIMEOUT, await_connection(&app, &name)).await
            && let Some(members) = connection.members
        {
            reply["its_members"] = members.into();
        }
    }
    Ok(json(&reply))
}

/// Returns `None` if this node stops answering.
async fn await_connection(app: &App, name: &str) -> Option<ConnectionInfo> {
    loop {
        let connections = app.handle.connections().await.ok()?;
        if let Some(connection) = connections.into_iter().find(|connection| *connection.name == *name) {
            return Some(connection);
        }
        sleep(CONNECT_TIMEOUT / 100).await;
    }
}

pub(super) async fn remove(State(app): State<App>, Path(name): Path<String>) -> Reply {
    let was_member = app.handle.status().replica().members.contains(&*name);
    app.handle.execute(Op::Expel { name }).await?;
    Ok(json(&json!({"was_member": was_member})))
}

pub(super) async fn leave(State(app): State<App>) -> Reply {
    let refusal = |why| Problem { reason: Some("needed-voter"), ..Problem::coded(UNAVAILABLE, why) };
    app.handle.status().approve_leave(Duration::MAX).await.map_err(refusal)?;
    app.handle.execute(Op::Leave).await?;
    Ok(json(&json!({})))
}

/// Covers a hand-over that times out, and the election after it.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// Moves the primary, and answers with its successor.
pub(super) async fn failover(State(app): State<App>) -> Reply {
    let former = app.handle.start_failover().map_err(|why| Problem::new(StatusCode::CONFLICT, why))?;
    let mut process = app.handle.status().watch_process();
    let moved = process.wait_for(|process| process.election.primary.as_ref().is_ok_and(|it| it.name != former));
    if !timeout(FAILOVER_TIMEOUT, moved).await.is_ok_and(|moved| moved.is_ok()) {
        let detail = format!("no member has taken over from {former} within 10 s; see `ctl members`");
        return Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, detail));
    }
    Ok(json(&json!({"redis_primary": app.handle.status().primary().as_deref()})))
}

pub(super) async fn links(State(app): State<App>) -> Reply {
    let link = |link: &ConnectionInfo| {
        json!({
            "name": *link.name,
            "address": link.address,
            "round_trip_ms": link.round_trip_us.map(|us| us as f64 / 1e3),
            "seconds": link.age.as_secs(),
        })
    };
    Ok(json(&json!({"links": app.handle.connections().await?.iter().map(link).collect::<Vec<_>>()})))
}
