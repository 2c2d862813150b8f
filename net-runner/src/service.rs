//! Starts the service, handles its signals, and shuts it down in order.

use std::io::{self, IsTerminal as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rumormill::log::Log;
use rumormill_cluster::Error;
use rumormill_cluster::runner::counts::Counts;
use rumormill_cluster::runner::http::{App, HttpConfig, access, server, tls};
use rumormill_cluster::runner::identity::Identity;
use rumormill_cluster::runner::protocol::labels;
use rumormill_cluster::runner::transport::quic::Quic;
use rumormill_cluster::runner::{Config, Handle, NotReady, Shutdown, Supervisor};
use rumormill_core::storage::Heap;
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{interval, sleep, timeout};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, fmt};

use crate::options::{LogFormat, ServiceOptions};
use crate::socket::Socket;

/// The signal of `ulimit -f` on Linux, but on MIPS.
const SIGXFSZ: i32 = 25;
/// How long clients may take to finish when the process stops.
const LAST_ANSWERS: Duration = Duration::from_secs(2);

/// Runs a node until it is told to stop by a signal.
///
/// # Errors
/// A sentence that says why the node could not start, or could not go on.
pub async fn run(options: &ServiceOptions) -> Result<(), String> {
    let log = start_log(options);
    let done = serve(options).await;
    log.finish();
    done
}

async fn serve(options: &ServiceOptions) -> Result<(), String> {
    let mut signals = [SignalKind::terminate(), SignalKind::interrupt()].map(signal);
    let mut hangup = signal(SignalKind::hangup());
    // A file that reaches `ulimit -f` is a full disk, and does not end the process.
    let _too_large = signal(SignalKind::from_raw(SIGXFSZ));
    let (targets, (secrets, identity)) = (options.targets()?, watch::channel(options.identity()?));
    let counts = Arc::new(Counts::default());
    let message_bytes = options.core.config().max_message_bytes;
    let labels = labels(&options.label).map_err(|why| format!("--label {why}"))?;
    let quic = Quic::bind(identity.borrow().own(), options.listen(), message_bytes, Arc::clone(&counts));
    let quic = quic.map_err(|why| format!("--listen {}: {why}", list(options.listen())))?;
    let at = quic.listens_at();
    let http = match options.http() {
        Some(address) => Some(TcpListener::bind(address).await.map_err(|why| format!("--http {address}: {why}"))?),
        None => None,
    };
    let socket = match &options.socket {
        Some(path) => Some(Socket::bind(path).await.map_err(|why| format!("--socket {}: {why}", path.display()))?),
        None => None,
    };
    let tokens = match &options.tokens_file {
        Some(path) => Some(access::follow(path.clone()).await?),
        None => None,
    };
    let tls = match options.tls() {
        Some((chain, key)) => Some(tls::follow(chain, key).await.map_err(|why| format!("--tls-cert-file {why}"))?),
        None => None,
    };
    // This validates the core's options, with error messages that name the flags.
    drop(options.core.node::<Heap>()?);
    let (core, negotiate_text_limit) = options.core.of_node_that_asks();
    let config = Config {
        disk: options.core.disk(),
        seeds: targets,
        advertise: options.advertise().to_vec(),
        labels,
        expected_members: options.expect_members,
        evict_after: options.forget_after.map(Duration::from_secs),
        hand_over_timeout: Duration::from_secs(options.hand_over_seconds),
        negotiate_text_limit,
        form: options.form.into(),
        counts,
        ..Config::new(&options.name, core)
    };
    let node = config.recover().and_then(|recovered| Supervisor::start(recovered, identity, quic));
    let node = node.map_err(|why| why.to_string())?;
    let handle = node.handle();
    // Without a shutdown request, the node only stops when it fails.
    let failed = async || handle.status().stopped().await.err().unwrap_or(Error::Stopped).to_string();

    let (stop, stops) = watch::channel(false);
    let line_bytes = options.core.max_line_bytes();
    let socket = socket.map(|socket| tokio::spawn(socket.serve(handle.clone(), line_bytes)));
    let web = http.map(|listener| {
        let address = listener.local_addr().ok();
        let is_local = address.is_some_and(|address| address.ip().is_loopback());
        if !is_local && tokens.is_none() {
            tracing::warn!("everybody who reaches the address of --http can read and change everything");
        }
        let shown = address.map(|address| address.to_string()).unwrap_or_default();
        let scheme = if tls.is_some() { "https" } else { "http" };
        tracing::info!("{} listens to nodes at {} and to clients at {scheme}://{shown}", options.name, list(&at));
        let (host_names, options) = (options.http_name.clone(), options.in_force.as_slice().into());
        let app =
            App::new(handle.clone(), HttpConfig { is_local, host_names, tokens, options, body_bytes: line_bytes });
        tokio::spawn(server::serve((listener, tls), app, stops))
    });
    tokio::spawn(tell_systemd(handle.clone()));

    let [terminate, interrupt] = &mut signals;
    let why = tokio::select! {
        error = failed() => return Err(error),
        () = received(terminate) => "SIGTERM",
        () = received(interrupt) => "SIGINT",
        () = hung_up(&mut hangup, || read_secrets(options, &secrets)) => "SIGHUP",
    };
    tracing::info!("stops because of {why}");
    notify(NotifyState::Stopping);
    // Clients have this time to find out that the node is not ready any more.
    node.drain();
    tokio::select! {
        () = sleep(Duration::from_secs(options.drain_seconds)) => {}
        error = failed() => return Err(error),
        // Whoever asks a second time does not want to wait.
        () = received(terminate) => {}
        () = received(interrupt) => {}
    }
    node.shut_down(Shutdown::Stop);
    let outcome = handle.status().stopped().await;
    if let Some(socket) = socket {
        socket.abort();
    }
    stop.send_replace(true);
    if let Some(web) = web {
        let _ = timeout(LAST_ANSWERS, web).await;
    }
    match outcome {
        // The log has already reported the writes that no other member confirmed.
        Ok(()) | Err(Error::Unconfirmed { .. }) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

fn list(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

async fn received(signal: &mut io::Result<tokio::signal::unix::Signal>) {
    match signal {
        Ok(signal) => drop(signal.recv().await),
        // The system gives no notice of it, and ends the process itself.
        Err(_) => std::future::pending().await,
    }
}

/// Reads the secret of the cluster again. All other files are read again by themselves.
fn read_secrets(options: &ServiceOptions, secrets: &watch::Sender<Identity>) {
    match options.identity() {
        Ok(identity) => drop(secrets.send_if_modified(|before| {
            let is_new = *before != identity;
            *before = identity;
            is_new
        })),
        Err(why) => tracing::warn!("{why}. The secret from before stays in force"),
    }
}

/// Ends when the terminal of this process has closed. SIGHUP alone means that files are to be read again.
async fn hung_up(signal: &mut io::Result<tokio::signal::unix::Signal>, read_again: impl Fn()) {
    let had_terminal = io::stderr().is_terminal();
    loop {
        received(signal).await;
        if had_terminal && !io::stderr().is_terminal() {
            return;
        }
        read_again();
    }
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!("systemd was not told: {error}");
    }
}

/// Tells systemd that the service is up, and that the node still answers. Without systemd nothing happens.
async fn tell_systemd(handle: Handle) {
    notify(NotifyState::Ready);
    let Some(period) = sd_notify::watchdog_enabled() else { return };
    let mut beat = interval(period / 3);
    loop {
        beat.tick().await;
        if handle.health().await.problem != Some(NotReady::Unresponsive) {
            notify(NotifyState::Watchdog);
        }
    }
}

/// Sends the log to standard error. It never holds up the node.
fn start_log(options: &ServiceOptions) -> Log {
    let log = Log::default();
    let level = options.core.log_level();
    // The engine tells of each packet that it cannot read. The runner counts them.
    let others = level.min(LevelFilter::ERROR);
    let ours = ["rumormill", "rumormill_cluster", "rumormill_net", "rumormill_store"].map(|ours| (ours, level));
    let targets = Targets::new().with_default(others).with_targets(ours);
    let layer = fmt::layer().with_writer(log.clone()).log_internal_errors(false);
    let layer = match options.log_format {
        LogFormat::Text => layer.with_ansi(io::stderr().is_terminal()).with_target(false).boxed(),
        LogFormat::Json => layer.json().flatten_event(true).boxed(),
    };
    tracing_subscriber::registry().with(layer.with_filter(targets)).init();
    log
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rumormill_cluster::runner::Sizes;
    use rumormill_cluster::runner::metrics::{Table, encode};
    use rumormill_core::Stats;

    use super::*;

    #[test]
    fn the_rules_for_alerts_ask_for_metrics_that_there_are() {
        let tables = vec![Table { name: "store_keys", free: 9, size: 10 }];
        let state = (&Stats::default(), tables, Sizes::default());
        let text = encode(state, (4, Duration::ZERO), (true, 0), ("n1", &BTreeMap::new()), &Counts::default()).unwrap();
        let rules = include_str!("../alerts.yml").split(|one: char| !one.is_ascii_alphanumeric() && one != '_');
        let asked: Vec<_> = rules.filter(|word| word.starts_with("rumormill_")).collect();
        assert!(asked.len() > 5);
        for metric in asked {
            assert!(text.contains(&format!("\n{metric}")), "a rule asks for {metric}");
        }
    }
}
