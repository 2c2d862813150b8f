//! Runs nodes as processes in real time. A node can be any program that speaks the protocol on stdin and stdout.
//!
//! Each process has one thread that reads its stdout and one that writes its stdin, so a paused or slow node does not
//! block the others. Its stderr goes to a file. All processes are killed when the run ends, for whatever reason.

mod backup;
mod cause;
mod clocks;
mod examine;

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::bench::{Action, Bench, Progress};
use crate::history::History;
use crate::settings::{Micros, Settings};
use crate::trace::Trace;

use cause::Cause;
use clocks::Clocks;
use examine::{Late, Silent, WATCHED, is_busy, look};

pub use clocks::library as faketime;

/// The most lines of all nodes that wait for the lab. If there are so many, nodes have to wait.
const WAITING_LINES: usize = 65_536;
/// A line that is longer than this is cut, and is then malformed.
const LINE_MAX: u64 = 64 << 20;
/// The longest wait between two looks at the clock.
const TICK: Duration = Duration::from_millis(100);
/// The lab counts as late when it comes back this much later than it had to.
const LATE_US: Micros = 20_000;
/// The environment variable that names a node's folder for what outlives its process. The built-in node reads it.
const DATA_DIR: &str = "RUMORMILL_DATA_DIR";
/// The word in an argument that stands for this folder, for programs that do not read the variable.
const FOLDER: &str = "{data}";
/// The most bytes of a node's log in which the cause of its end is looked for.
const SEARCHED: u64 = 1 << 20;
/// The most nodes that are examined because they do not answer.
const EXAMINED: usize = 16;
/// How long such a node may take to end when its stdin is closed.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// The program under test.
#[derive(Clone, Debug)]
pub struct Program {
    /// The program that is executed.
    pub path: PathBuf,
    /// Its arguments.
    pub args: Vec<OsString>,
    /// Nodes that run another program.
    pub others: Vec<(usize, Self)>,
}

impl Program {
    /// The program for a node. If several were given, the last one applies.
    #[must_use]
    pub fn of(&self, node: usize) -> &Self {
        self.others.iter().rev().find(|(other, _)| *other == node).map_or(self, |(_, program)| program)
    }
}

/// Where logs and progress go during a run.
pub struct Output<'a> {
    /// An existing folder for the nodes' stderr: `n0.log`, `n1.log`, …
    pub logs: &'a Path,
    /// The parent of the nodes' data directories, if nodes have disks.
    pub data: Option<&'a Path>,
    /// The path of libfaketime, if wall clocks can be wrong.
    pub faketime: Option<&'a Path>,
    /// Whether to also show the nodes' stderr.
    pub show_stderr: bool,
    /// An optional log of every message, written as it is delivered or printed.
    pub messages: Option<&'a mut dyn io::Write>,
    /// Called about ten times a second. The result controls whether the run continues.
    pub progress: &'a mut dyn FnMut(&Progress) -> Go,
}

/// Whether and how a run continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Go {
    /// Continue as planned.
    On,
    /// Stop the clients and finish the remaining phases.
    WithoutClients,
    /// Abort immediately.
    ToTheEnd,
}

impl Go {
    /// The response to this many user interrupts.
    #[must_use]
    pub const fn after(interrupts: usize) -> Self {
        match interrupts {
            0 => Self::On,
            1 => Self::WithoutClients,
            _ => Self::ToTheEnd,
        }
    }
}

impl std::fmt::Debug for Output<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Output").field("logs", &self.logs).finish_non_exhaustive()
    }
}

struct Line {
    node: usize,
    life: u64,
    said: Said,
}

enum Said {
    Line(Vec<u8>),
    /// Text without a line end, before the end of stdout.
    Open,
    /// The end of stdout.
    End,
}

struct Life {
    child: Child,
    number: u64,
    /// `None` when its stdin is closed.
    stdin: Option<Sender<Vec<u8>>>,
    /// Where its part of the log begins.
    log_from: u64,
}

struct Processes<'a, 'b> {
    program: &'a Program,
    output: &'a mut Output<'b>,
    lives: Vec<Option<Life>>,
    to_lab: SyncSender<Line>,
    next_life: u64,
    clocks: Option<Clocks>,
    /// Messages that wait to be written until it is known when clients begin, because times count from there.
    early: Vec<(Micros, String)>,
    /// When clients began.
    began_us: Option<Micros>,
}

/// Runs a test with real processes to completion.
///
/// # Errors
/// The program cannot be started, or a log cannot be written. Any started processes have been killed.
pub fn run(mut bench: Bench, program: &Program, output: &mut Output<'_>) -> io::Result<(Settings, History, Trace)> {
    let (to_lab, from_nodes) = mpsc::sync_channel(WAITING_LINES);
    let nodes = bench.settings().seats();
    let lives = (0..nodes).map(|_| None).collect();
    let clocks = output.faketime.filter(|_| bench.settings().has_wrong_clocks());
    let clocks =
        clocks.map(|library| Clocks::new(bench.settings(), library, output.logs.join("clocks"))).transpose()?;
    let mut processes =
        Processes { program, output, lives, to_lab, next_life: 0, clocks, early: Vec::new(), began_us: None };
    processes.run(&mut bench, &from_nodes)?;
    processes.write_early(0)?;
    processes.examine(&mut bench, &from_nodes);
    drop(processes);
    Ok(bench.finish())
}

impl Processes<'_, '_> {
    fn run(&mut self, bench: &mut Bench, from_nodes: &Receiver<Line>) -> io::Result<()> {
        let started = Instant::now();
        let now = || started.elapsed().as_micros() as Micros;
        let mut shown = Instant::now();
        let mut awaited_us = 0;
        while let Some(due) = bench.poll_timeout() {
            let late_us = now().saturating_sub(awaited_us);
            if late_us >= LATE_US && awaited_us > 0 {
                bench.note_late(now(), late_us);
            }
            bench.handle_timeout(now());
            self.act(bench, now())?;
            if shown.elapsed() >= TICK {
                shown = Instant::now();
                self.clocks.as_ref().map_or(Ok(()), |clocks| clocks.go_on(now()))?;
                match (self.output.progress)(&bench.progress()) {
                    Go::On => {}
                    Go::WithoutClients => bench.stop_clients(now()),
                    Go::ToTheEnd => {
                        bench.interrupt(now());
                        return Ok(());
                    }
                }
            }
            let due = bench.poll_timeout().unwrap_or(due);
            let wait = Duration::from_micros(due.saturating_sub(now())).min(TICK);
            awaited_us = now() + wait.as_micros() as Micros;
            // The lab itself holds a sender, so the only error is that nothing came.
            let first = from_nodes.recv_timeout(wait).ok();
            for line in first.into_iter().chain(from_nodes.try_iter().take(WAITING_LINES)) {
                self.take(bench, now(), &line)?;
            }
        }
        (self.output.progress)(&bench.progress());
        Ok(())
    }

    fn act(&mut self, bench: &mut Bench, now: Micros) -> io::Result<()> {
        while let Some(action) = bench.poll_action() {
            match action {
                Action::Start(node) => self.start(node, bench.settings())?,
                Action::Kill(node) => {
                    self.kill(node);
                }
                Action::Pause(node) => self.signal(node, Signal::STOP),
                Action::Resume(node) => self.signal(node, Signal::CONT),
                Action::LoseDisk(node) => self.lose_disk(node)?,
                Action::Backup(node) => self.data(node).map_or(Ok(()), |data| backup::save(&data))?,
                Action::Restore(node) => self.data(node).map_or(Ok(()), |data| backup::restore(&data))?,
                Action::Clock(node, change) => {
                    self.clocks.as_mut().map_or(Ok(()), |clocks| clocks.change(node, now, change))?;
                }
                // `test` takes no plan with this fault.
                Action::Disk(..) => {}
                Action::Deliver(node, mut line) => {
                    self.note_message(bench, now, "->", node, &line)?;
                    line.push(b'\n');
                    if let Some(stdin) = self.lives[node].as_ref().and_then(|life| life.stdin.as_ref()) {
                        // The writer ends with its process, which is noticed by the end of stdout.
                        let _ = stdin.send(line);
                    }
                }
            }
        }
        Ok(())
    }

    fn take(&mut self, bench: &mut Bench, now: Micros, line: &Line) -> io::Result<()> {
        if self.lives[line.node].as_ref().is_none_or(|life| life.number != line.life) {
            return Ok(());
        }
        match &line.said {
            Said::Line(text) => {
                self.note_message(bench, now, "<-", line.node, text)?;
                bench.handle_line(now, line.node, text);
            }
            // Without its line end a line does not count, as under Maelstrom.
            Said::Open => {}
            Said::End => {
                let how = self.end_of(line.node);
                bench.handle_exit(now, line.node, &how);
            }
        }
        self.act(bench, now)
    }

    fn note_message(&mut self, bench: &Bench, now: Micros, way: &str, node: usize, line: &[u8]) -> io::Result<()> {
        let Some(messages) = &mut self.output.messages else { return Ok(()) };
        if let Some(began_us) = self.began_us {
            write!(messages, "{:>12.6} {way} n{node} ", (now as f64 - began_us as f64) / 1e6)?;
            messages.write_all(line)?;
            return messages.write_all(b"\n");
        }
        self.early.push((now, format!("{way} n{node} {}", String::from_utf8_lossy(line))));
        bench.began_us().map_or(Ok(()), |began_us| self.write_early(began_us))
    }

    /// Writes the messages that came before clients began.
    fn write_early(&mut self, began_us: Micros) -> io::Result<()> {
        let Some(messages) = &mut self.output.messages else { return Ok(()) };
        self.began_us.get_or_insert(began_us);
        let seconds = |at: Micros| (at as f64 - began_us as f64) / 1e6;
        self.early.drain(..).try_for_each(|(at, text)| writeln!(messages, "{:>12.6} {text}", seconds(at)))
    }

    fn start(&mut self, node: usize, settings: &Settings) -> io::Result<()> {
        self.kill(node);
        let log = OpenOptions::new().create(true).append(true).open(self.log(node))?;
        let log_from = log.metadata()?.len();
        let program = self.program.of(node);
        let mut command = Command::new(&program.path);
        let data = self.data(node);
        match &data {
            Some(data) => {
                fs::create_dir_all(data)?;
                command.env(DATA_DIR, data);
            }
            None => {
                command.env_remove(DATA_DIR);
            }
        }
        if let Some(clocks) = &self.clocks {
            clocks.give(node, &mut command);
        }
        let folder = data.unwrap_or_default();
        let mut child = command
            .args(program.args.iter().map(|arg| with_folder(arg, &folder)))
            // Ctrl-C is for the lab, and not for the nodes. What a node starts itself ends with it.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(if self.output.show_stderr { Stdio::piped() } else { Stdio::from(log.try_clone()?) })
            .spawn()?;
        let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(io::Error::other("a process without pipes"));
        };
        self.next_life += 1;
        let (number, to_lab) = (self.next_life, self.to_lab.clone());
        thread::spawn(move || read_lines(stdout, node, number, &to_lab));
        let (to_stdin, lines) = mpsc::channel();
        thread::spawn(move || write_lines(stdin, &lines));
        if let Some(stderr) = child.stderr.take() {
            let id = settings.id(node);
            thread::spawn(move || show_stderr(stderr, log, &id));
        }
        self.lives[node] = Some(Life { child, number, stdin: Some(to_stdin), log_from });
        Ok(())
    }

    /// The folder of a node for what outlives its process.
    fn data(&self, node: usize) -> Option<PathBuf> {
        Some(self.output.data?.join(format!("n{node}")))
    }

    fn lose_disk(&self, node: usize) -> io::Result<()> {
        self.data(node).map_or(Ok(()), |data| backup::remove(&data))
    }

    fn log(&self, node: usize) -> PathBuf {
        log_path(self.output.logs, node)
    }

    fn kill(&mut self, node: usize) -> Option<ExitStatus> {
        let mut life = self.lives[node].take()?;
        signal_group(&life.child, Signal::KILL);
        life.child.wait().ok()
    }

    fn signal(&mut self, node: usize, signal: Signal) {
        self.lives[node].iter().for_each(|life| signal_group(&life.child, signal));
    }

    /// A process closed its stdout. Says why it ended, and how.
    fn end_of(&mut self, node: usize) -> String {
        let ended = self.lives[node].as_mut().and_then(|life| wait_a_little(&mut life.child));
        let cause = self.cause(node);
        let how = match ended {
            None => "it closed its stdout but is still running".to_owned(),
            Some(status) => match (status.code(), status.signal()) {
                (Some(code), _) => format!("status {code}"),
                (None, Some(signal)) => format!("signal {signal}"),
                (None, None) => "unknown exit status".to_owned(),
            },
        };
        self.kill(node);
        match cause {
            Some(cause) if cause.is_error && how != "status 0" => cause.words(),
            Some(cause) => format!("{how}; last line on stderr: {}", cause.words()),
            None => format!("{how}; nothing on its stderr"),
        }
    }

    /// Why the present process of a node failed, by what it printed on stderr.
    fn cause(&self, node: usize) -> Option<Cause> {
        let from = self.lives[node].as_ref()?.log_from;
        let log = self.log(node);
        let length = fs::metadata(&log).ok()?.len();
        cause_at(&log, from.max(length.saturating_sub(SEARCHED)))
    }

    /// The run is over. Looks at nodes that live and left their last requests unanswered, and tells the bench why.
    fn examine(&mut self, bench: &mut Bench, from_nodes: &Receiver<Line>) {
        let mut silent = bench.silent();
        silent.truncate(EXAMINED);
        let pid = |node: usize| self.lives[node].as_ref().map(|life| (node, life.child.id()));
        let watched: Vec<(usize, u32)> = silent.into_iter().filter_map(pid).collect();
        if watched.is_empty() {
            return;
        }
        let length = |node| fs::metadata(self.log(node)).map_or(0, |log| log.len());
        let before: Vec<_> = watched.iter().map(|(node, pid)| (look(*pid), self.cause(*node), length(*node))).collect();
        // A node that reads takes a blank line at once. What it says to that is removed from its log.
        for (node, _) in &watched {
            let stdin = self.lives[*node].as_ref().and_then(|life| life.stdin.as_ref());
            stdin.iter().for_each(|stdin| drop(stdin.send(b"\n".to_vec())));
        }
        thread::sleep(WATCHED);
        let (mut found, mut logs) = (Vec::new(), Vec::new());
        for ((node, pid), (before, cause, log)) in watched.into_iter().zip(before) {
            let mut silent = Silent { is_busy: is_busy(before, look(pid)), cause, ..Silent::default() };
            silent.look_at_stdin(pid);
            // A node that reads ends now, and may print what it has kept to itself.
            self.lives[node].iter_mut().for_each(|life| life.stdin = None);
            found.push((node, silent));
            logs.push((node, log));
        }
        self.hear_last_words(&mut found, from_nodes);
        for (node, length) in logs {
            self.kill(node);
            let log = OpenOptions::new().write(true).open(self.log(node));
            // If the log cannot be shortened, it has a line too many.
            let _ = log.and_then(|log| log.set_len(length));
        }
        for (node, silent) in found {
            bench.note_silence(node, &silent.words());
        }
    }

    fn hear_last_words(&self, found: &mut [(usize, Silent)], from_nodes: &Receiver<Line>) {
        let until = Instant::now() + LAST_WORDS;
        let mut alive = found.iter().filter(|(_, silent)| !silent.is_deaf).count();
        while alive > 0
            && let Ok(line) = from_nodes.recv_timeout(until.saturating_duration_since(Instant::now()))
        {
            let is_present = self.lives[line.node].as_ref().is_some_and(|life| life.number == line.life);
            let Some((_, silent)) = found.iter_mut().find(|(node, _)| *node == line.node && is_present) else {
                continue;
            };
            let Late { replies, open } = &mut silent.late;
            match line.said {
                Said::Line(text) => *replies += usize::from(memchr::memmem::find(&text, b"in_reply_to").is_some()),
                Said::Open => *open = true,
                Said::End => alive = alive.saturating_sub(1),
            }
        }
    }
}

/// The file in the folder `logs` that holds a node's stderr.
pub(crate) fn log_path(logs: &Path, node: usize) -> PathBuf {
    logs.join(format!("n{node}.log"))
}

/// Describes an exception or panic in a node's log, whether or not the process survived it.
pub(crate) fn exception(log: &Path) -> Option<String> {
    // The windows overlap, so that a traceback on the edge of one is complete in the next.
    let mut windows = (0..fs::metadata(log).ok()?.len()).step_by(SEARCHED as usize / 2);
    windows.find_map(|from| cause_at(log, from).filter(|cause| cause.is_error)).map(|cause| cause.words())
}

/// Searches up to [`SEARCHED`] bytes of a log, starting at the offset `from`.
fn cause_at(log: &Path, from: u64) -> Option<Cause> {
    let mut log = File::open(log).ok()?;
    log.seek(SeekFrom::Start(from)).ok()?;
    let mut bytes = Vec::new();
    log.take(SEARCHED).read_to_end(&mut bytes).ok()?;
    Cause::find(&String::from_utf8_lossy(&bytes))
}

/// Sends a signal to a process and to all that it has started. They may be gone already.
fn signal_group(child: &Child, signal: Signal) {
    let _ = Pid::from_raw(child.id().cast_signed()).map(|pid| kill_process_group(pid, signal));
}

impl Drop for Processes<'_, '_> {
    fn drop(&mut self) {
        (0..self.lives.len()).for_each(|node| {
            self.kill(node);
        });
    }
}

/// An argument, with the folder of its node in place of [`FOLDER`].
fn with_folder(arg: &OsStr, folder: &Path) -> OsString {
    match arg.to_str() {
        Some(text) if text.contains(FOLDER) => text.replace(FOLDER, &folder.to_string_lossy()).into(),
        Some(_) | None => arg.to_owned(),
    }
}

fn wait_a_little(child: &mut Child) -> Option<ExitStatus> {
    let until = Instant::now() + Duration::from_millis(500);
    while Instant::now() < until {
        if let Ok(Some(status)) = child.try_wait() {
            return Some(status);
        }
        thread::sleep(Duration::from_millis(2));
    }
    None
}

fn read_lines(stdout: ChildStdout, node: usize, life: u64, to_lab: &SyncSender<Line>) {
    let mut stdout = BufReader::with_capacity(64 << 10, stdout);
    loop {
        let mut text = Vec::new();
        let read = (&mut stdout).take(LINE_MAX).read_until(b'\n', &mut text);
        let said = if !matches!(read, Ok(count) if count > 0) {
            Said::End
        } else if text.last() == Some(&b'\n') {
            text.pop();
            Said::Line(text)
        } else if text.len() < LINE_MAX as usize {
            Said::Open
        } else {
            Said::Line(text)
        };
        let is_end = matches!(said, Said::End);
        if to_lab.send(Line { node, life, said }).is_err() || is_end {
            return;
        }
    }
}

fn write_lines(mut stdin: ChildStdin, lines: &Receiver<Vec<u8>>) {
    while let Ok(line) = lines.recv() {
        if stdin.write_all(&line).is_err() {
            return;
        }
    }
}

fn show_stderr(stderr: std::process::ChildStderr, mut log: File, id: &str) {
    for line in BufReader::new(stderr).lines().map_while(Result::ok) {
        // Nothing can be done about a log that cannot be written.
        let _ = writeln!(log, "{line}");
        eprintln!("{id}: {line}");
    }
}
