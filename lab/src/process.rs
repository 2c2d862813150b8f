//! Runs nodes as processes in real time. A node can be any program that speaks the protocol on stdin and stdout.
//!
//! Each process has one thread that reads its stdout and one that writes its stdin, so a paused or slow node does not
//! block the others. A third copies its stderr to a file. All processes are killed when the run ends, for whatever
//! reason.

mod backup;
mod cause;
mod clocks;
pub(crate) mod conversation;
mod examine;
mod folders;
mod log_file;
mod stalls;
mod stderr;
mod stdin;
#[cfg(test)]
pub(crate) mod testing;

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::ops::ControlFlow;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::bench::{Action, Bench, Progress};
use crate::history::History;
use crate::settings::{Micros, Settings, Workload};
use crate::trace::Trace;

use cause::Cause;
use clocks::Clocks;
use examine::{Silent, watch};
use folders::Folders;
use stalls::StallDetector;
use stderr::Stderr;
use stdin::Stdin;

pub(crate) use clocks::library as faketime;

/// The capacity of the queue of lines from all nodes. When it is full, nodes block.
const MAX_QUEUED_LINES: usize = 65_536;
/// A longer line is truncated, which makes it malformed.
const LINE_MAX: u64 = 64 << 20;
/// The maximum time between checks of the clock.
const TICK: Duration = Duration::from_millis(100);
/// A node's stderr is read before each of its messages, and at this interval, which grows in a large cluster.
const STDERR_INTERVAL: Duration = Duration::from_millis(20);
/// The environment variable that names a node's data directory. The built-in node reads it.
const DATA_DIR: &str = "RUMORMILL_DATA_DIR";
/// The environment variable that names the workload. In `g-set`, the built-in node would otherwise take an early `read`
/// for a counter's.
const WORKLOAD: &str = "RUMORMILL_WORKLOAD";
/// The placeholder for the data directory in arguments, for programs that do not read the variable.
const FOLDER: &str = "{data}";
/// How many bytes of a node's log are searched for an exception at a time.
const LOG_SEARCH_BYTES: u64 = 1 << 20;
/// The maximum number of unresponsive nodes that are diagnosed.
const MAX_EXAMINED: usize = 16;
/// How long such a node may take to exit after its stdin is closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The program under test.
#[derive(Clone, Debug)]
pub(crate) struct Program {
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
    pub(crate) fn of(&self, node: usize) -> &Self {
        self.others.iter().rev().find(|(other, _)| *other == node).map_or(self, |(_, program)| program)
    }
}

/// Where logs and progress go during a run.
pub(crate) struct Output<'a> {
    /// The user's working directory, as an absolute path.
    pub origin: &'a Path,
    /// An existing folder, as an absolute path, in which the nodes get their own working directory. Without one, they
    /// start in `origin`.
    pub work_parent: Option<&'a Path>,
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
pub(crate) enum Go {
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
    pub(crate) const fn after(interrupts: usize) -> Self {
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
    /// The [`Process::number`] of the process that printed the line.
    incarnation: u64,
    event: StdoutEvent,
}

enum StdoutEvent {
    Line(Vec<u8>),
    /// Text without a newline at the end of stdout.
    Unterminated,
    /// The end of stdout.
    End,
}

struct Process {
    child: Child,
    /// Unique within a run, so that the queued output of a killed process is not taken for its successor's.
    number: u64,
    stdin: Stdin,
    stderr: Stderr,
    /// Whether it has printed a complete line.
    has_printed: bool,
}

struct Processes<'a, 'b> {
    program: &'a Program,
    output: &'a mut Output<'b>,
    children: Vec<Option<Process>>,
    to_lab: SyncSender<Line>,
    next_number: u64,
    clocks: Option<Clocks>,
    folders: Option<Folders>,
    /// Messages that are buffered until the clients start, because logged times are relative to that moment.
    early: Vec<(Micros, String)>,
    /// When the clients started.
    began_us: Option<Micros>,
}

/// Runs a test with real processes to completion.
///
/// # Errors
/// The program cannot be started, or a log cannot be written. Any started processes have been killed.
#[cfg_attr(test, expect(dead_code, reason = "unit tests replace `cli::host`, which calls it"))]
pub(crate) fn run(bench: Bench, program: &Program, output: &mut Output<'_>) -> io::Result<(Settings, History, Trace)> {
    run_with(bench, program, output, Processes::run)
}

fn run_with<'a, 'b>(
    mut bench: Bench,
    program: &'a Program,
    output: &'a mut Output<'b>,
    event_loop: impl FnOnce(&mut Processes<'a, 'b>, &mut Bench, &Receiver<Line>) -> io::Result<()>,
) -> io::Result<(Settings, History, Trace)> {
    // Each node takes at least six descriptors.
    rumormill::platform::raise_open_files_limit();
    bench.start_as_in_maelstrom();
    bench.keep_messages();

    let (to_lab, from_nodes) = mpsc::sync_channel(MAX_QUEUED_LINES);
    let nodes = bench.settings().seats();
    let clocks = match output.faketime {
        Some(library) if bench.settings().has_wrong_clocks() => {
            Some(Clocks::new(bench.settings(), library, output.logs.join("clocks"))?)
        }
        Some(_) | None => None,
    };
    let mut processes = Processes {
        folders: output.work_parent.map(|parent| Folders::create(output.origin, parent)).transpose()?,
        program,
        output,
        children: (0..nodes).map(|_| None).collect(),
        to_lab,
        next_number: 0,
        clocks,
        early: Vec::new(),
        began_us: None,
    };

    event_loop(&mut processes, &mut bench, &from_nodes)?;

    for node in 0..nodes {
        processes.read_last_stderr(&mut bench, 0, node);
    }
    processes.write_early(0)?;
    processes.examine(&mut bench, &from_nodes);
    drop(processes);
    Ok(bench.finish())
}

impl Processes<'_, '_> {
    fn run(&mut self, bench: &mut Bench, from_nodes: &Receiver<Line>) -> io::Result<()> {
        let started = Instant::now();
        let now = || started.elapsed().as_micros() as Micros;
        let mut last_tick = Instant::now();
        let mut stalls = StallDetector::default();
        let stderr_interval = STDERR_INTERVAL.max(Duration::from_millis(self.children.len() as u64));
        let mut stderr_read = Instant::now();

        while let Some(due) = bench.poll_timeout() {
            if let Some(late_us) = stalls.begin_work(now()) {
                bench.note_late(now(), late_us);
            }

            if stderr_read.elapsed() >= stderr_interval {
                stderr_read = Instant::now();
                for node in 0..self.children.len() {
                    self.read_stderr(bench, now(), node);
                }
            }

            bench.handle_timeout(now());
            self.execute_actions(bench, now())?;

            if last_tick.elapsed() >= TICK {
                last_tick = Instant::now();
                for process in self.children.iter_mut().flatten() {
                    process.stdin.poll();
                }
                if let Some(clocks) = &self.clocks {
                    clocks.update_drift(now())?;
                }
                if self.poll_stop(bench, now).is_break() {
                    return Ok(());
                }
            }

            let due = bench.poll_timeout().unwrap_or(due);
            let wait = Duration::from_micros(due.saturating_sub(now())).min(TICK).min(stderr_interval);
            if let Some(late_us) = stalls.begin_wait(now(), wait.as_micros() as Micros) {
                bench.note_late(now(), late_us);
            }

            // The lab itself holds a sender, so the only possible error is a timeout.
            let first = from_nodes.recv_timeout(wait).ok();
            for line in first.into_iter().chain(from_nodes.try_iter().take(MAX_QUEUED_LINES)) {
                let now = now();
                self.handle_output(bench, now, &line)?;
                self.execute_actions(bench, now)?;
            }
        }

        (self.output.progress)(&bench.progress());
        Ok(())
    }

    /// Applies the stop rules and the user's interrupts. The rules can take long, so the clock is read after them.
    fn poll_stop(&mut self, bench: &mut Bench, now: impl Fn() -> Micros) -> ControlFlow<()> {
        bench.check_stop_rule();
        match (self.output.progress)(&bench.progress()) {
            Go::On => {}
            Go::WithoutClients => bench.stop_clients(now()),
            Go::ToTheEnd => {
                bench.interrupt(now());
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    fn execute_actions(&mut self, bench: &mut Bench, now: Micros) -> io::Result<()> {
        while let Some(action) = bench.poll_action() {
            self.execute(bench, now, action)?;
        }
        Ok(())
    }

    fn execute(&mut self, bench: &mut Bench, now: Micros, action: Action) -> io::Result<()> {
        match action {
            Action::Start(node) => self.start(node, bench.settings())?,
            Action::Kill(node) => {
                self.read_last_stderr(bench, now, node);
                self.kill(node);
            }
            Action::Pause(node) => self.signal(node, Signal::STOP),
            Action::Resume(node) => self.signal(node, Signal::CONT),
            Action::LoseDisk(node) => self.change_disk(node, backup::remove)?,
            Action::Backup(node) => self.change_disk(node, backup::save)?,
            Action::Restore(node) => self.change_disk(node, backup::restore)?,
            Action::Clock(node, change) => {
                if let Some(clocks) = &mut self.clocks {
                    clocks.change(node, now, change)?;
                }
            }
            // `test` rejects plans with this fault.
            Action::Disk(..) => {}
            Action::Deliver(node, mut line) => {
                self.note_message(bench, now, "->", node, &line)?;
                line.push(b'\n');
                if let Some(process) = &self.children[node] {
                    process.stdin.send(line);
                }
            }
        }
        Ok(())
    }

    fn handle_output(&mut self, bench: &mut Bench, now: Micros, line: &Line) -> io::Result<()> {
        let Some(process) = &mut self.children[line.node] else { return Ok(()) };
        if process.number != line.incarnation {
            return Ok(());
        }

        match &line.event {
            StdoutEvent::Line(text) => {
                process.has_printed = true;
                self.read_stderr(bench, now, line.node);
                self.note_message(bench, now, "<-", line.node, text)?;
                bench.handle_line(now, line.node, text);
            }
            // As in Maelstrom, a line without a newline is ignored.
            StdoutEvent::Unterminated => {}
            StdoutEvent::End => {
                self.read_last_stderr(bench, now, line.node);
                let how = self.reap(line.node);
                bench.handle_exit(now, line.node, &how);
            }
        }
        Ok(())
    }

    fn read_stderr(&mut self, bench: &mut Bench, now: Micros, node: usize) {
        self.forward_stderr(bench, now, node, Stderr::read_lines);
    }

    /// Also reads a last line that has no newline.
    fn read_last_stderr(&mut self, bench: &mut Bench, now: Micros, node: usize) {
        self.forward_stderr(bench, now, node, Stderr::read_last_lines);
    }

    fn forward_stderr(&mut self, bench: &mut Bench, now: Micros, node: usize, read: fn(&mut Stderr) -> Vec<String>) {
        if bench.keeps_stderr()
            && let Some(process) = &mut self.children[node]
        {
            for line in read(&mut process.stderr) {
                bench.note_stderr(now, node, line);
            }
        }
    }

    fn note_message(&mut self, bench: &Bench, now: Micros, way: &str, node: usize, line: &[u8]) -> io::Result<()> {
        let Some(messages) = &mut self.output.messages else { return Ok(()) };
        if let Some(began_us) = self.began_us {
            write!(messages, "{:>12.6} {way} n{node} ", (now as f64 - began_us as f64) / 1e6)?;
            messages.write_all(line)?;
            return messages.write_all(b"\n");
        }

        self.early.push((now, format!("{way} n{node} {}", String::from_utf8_lossy(line))));
        if let Some(began_us) = bench.began_us() {
            self.write_early(began_us)?;
        }
        Ok(())
    }

    /// Writes the messages that were sent before the clients started.
    fn write_early(&mut self, began_us: Micros) -> io::Result<()> {
        let Some(messages) = &mut self.output.messages else { return Ok(()) };
        self.began_us.get_or_insert(began_us);

        for (at_us, text) in self.early.drain(..) {
            let seconds = (at_us as f64 - began_us as f64) / 1e6;
            writeln!(messages, "{seconds:>12.6} {text}")?;
        }
        Ok(())
    }

    fn start(&mut self, node: usize, settings: &Settings) -> io::Result<()> {
        self.kill(node);

        let shown_as = self.output.show_stderr.then(|| settings.id(node));
        let (stderr, writer) = Stderr::open(&self.log(node), log_file::head_bytes(settings.seats()), shown_as)?;

        let program = self.program.of(node);
        let mut command = Command::new(self.output.origin.join(&program.path));
        command.current_dir(self.output.origin);
        let data = self.data_dir(node);
        match &data {
            Some(data) => {
                fs::create_dir_all(data)?;
                command.env(DATA_DIR, data);
            }
            None => {
                command.env_remove(DATA_DIR);
            }
        }
        if settings.workload == Workload::GSet {
            command.env(WORKLOAD, settings.workload.name());
        }
        if let Some(clocks) = &self.clocks {
            clocks.configure(node, &mut command);
        }

        let folder = data.unwrap_or_default();
        let args = program.args.iter().map(|arg| with_folder(arg, &folder));
        if let Some(folders) = &self.folders {
            folders.configure(&mut command);
            command.args(args.map(|arg| folders.resolve(arg)));
        } else {
            command.args(args);
        }

        let (stdin, reader) = Stdin::open()?;
        let mut child = command
            // A separate process group keeps Ctrl-C from the nodes, and lets the lab kill their child processes.
            .process_group(0)
            .stdin(reader)
            .stdout(Stdio::piped())
            .stderr(writer)
            .spawn()?;

        let stdout = child.stdout.take().ok_or_else(|| io::Error::other("the process has no stdout pipe"))?;
        self.next_number += 1;
        let number = self.next_number;
        let to_lab = self.to_lab.clone();
        thread::spawn(move || read_lines(stdout, node, number, &to_lab));
        self.children[node] = Some(Process { child, number, stdin, stderr, has_printed: false });
        Ok(())
    }

    /// A node's data directory.
    fn data_dir(&self, node: usize) -> Option<PathBuf> {
        Some(self.output.data?.join(format!("n{node}")))
    }

    /// Applies `change` to a node's data directory, if nodes have disks.
    fn change_disk(&self, node: usize, change: fn(&Path) -> io::Result<()>) -> io::Result<()> {
        let Some(data) = self.data_dir(node) else { return Ok(()) };
        change(&data)
    }

    fn log(&self, node: usize) -> PathBuf {
        log_path(self.output.logs, node)
    }

    fn kill(&mut self, node: usize) -> Option<ExitStatus> {
        let mut process = self.children[node].take()?;
        signal_group(&process.child, Signal::KILL);
        let status = process.child.wait().ok();
        process.stderr.close_log();
        status
    }

    fn signal(&mut self, node: usize, signal: Signal) {
        if let Some(process) = &self.children[node] {
            signal_group(&process.child, signal);
        }
    }

    /// Removes a process that has closed its stdout, and describes how and why it exited.
    fn reap(&mut self, node: usize) -> String {
        let ended = self.children[node].as_mut().and_then(|process| wait_briefly(&mut process.child));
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
            Some(cause) if cause.is_error && how != "status 0" => cause.describe(),
            Some(cause) => format!("{how}; last line on stderr: {}", cause.describe()),
            None => format!("{how}; nothing on its stderr"),
        }
    }

    /// The cause of the current process's failure, according to its stderr.
    fn cause(&self, node: usize) -> Option<Cause> {
        Cause::find(&self.children[node].as_ref()?.stderr.recent())
    }

    /// At the end of the run, diagnoses the running nodes that left their last requests unanswered.
    fn examine(&mut self, bench: &mut Bench, from_nodes: &Receiver<Line>) {
        let pid = |node: usize| self.children[node].as_ref().map(|process| (node, process.child.id()));
        let (nodes, pids): (Vec<usize>, Vec<u32>) =
            bench.silent().into_iter().filter_map(pid).take(MAX_EXAMINED).unzip();
        if nodes.is_empty() {
            return;
        }

        // First observe the nodes without disturbing them.
        let mut found = Vec::new();
        for (node, cpu) in nodes.into_iter().zip(watch(&pids)) {
            let silent =
                Silent { cpu, cause: self.cause(node), service: bench.service_load(node), ..Silent::default() };
            found.push((node, silent));
        }
        self.collect_output(&mut found, from_nodes, Duration::ZERO);

        let timeout = Duration::from_micros(bench.settings().timeout_us);
        for (node, silent) in &mut found {
            let Some(process) = &mut self.children[*node] else { continue };
            silent.has_printed = process.has_printed;
            let late = std::mem::take(&mut silent.late);
            silent.has_replied_late = late.replies > 0;
            silent.idle = process.stdin.idle();
            silent.is_reading = silent.idle.is_some_and(|idle| idle < timeout / 2);

            // A node that is reading consumes a blank line immediately. Its reaction stays out of its log.
            process.stderr.close_log();
            process.stdin.send(b"\n".to_vec());
        }
        watch(&pids);

        for (node, silent) in &mut found {
            // A node that is reading exits now, and may flush buffered output.
            if let Some(process) = &mut self.children[*node] {
                silent.unread = process.stdin.close();
            }
        }
        self.collect_output(&mut found, from_nodes, EXIT_TIMEOUT);

        for (node, silent) in found {
            let (observed, cause) = silent.describe();
            bench.note_examined(node, &observed, cause);
        }
    }

    /// Records the output of the examined nodes. Waits up to `timeout` for those that read their input to exit.
    fn collect_output(&self, found: &mut [(usize, Silent)], from_nodes: &Receiver<Line>, timeout: Duration) {
        let until = Instant::now() + timeout;
        let mut alive = found.iter().filter(|(_, silent)| silent.unread.is_empty()).count();
        for _ in 0..MAX_QUEUED_LINES {
            if alive == 0 {
                return;
            }
            let Ok(line) = from_nodes.recv_timeout(until.saturating_duration_since(Instant::now())) else { return };

            let is_current =
                self.children[line.node].as_ref().is_some_and(|process| process.number == line.incarnation);
            if !is_current {
                continue;
            }

            let Some((_, silent)) = found.iter_mut().find(|(node, _)| *node == line.node) else { continue };
            match line.event {
                StdoutEvent::Line(text) => {
                    if memchr::memmem::find(&text, b"in_reply_to").is_some() {
                        silent.late.replies += 1;
                    }
                }
                StdoutEvent::Unterminated => silent.late.open = true,
                StdoutEvent::End => alive = alive.saturating_sub(1),
            }
        }
    }
}

/// The file in the folder `logs` that holds a node's stderr.
pub(crate) fn log_path(logs: &Path, node: usize) -> PathBuf {
    logs.join(format!("n{node}.log"))
}

/// An exception or panic in a node's log.
pub(crate) struct Exception {
    pub description: String,
    /// Whether a correct node can meet it too, such as a timeout during a partition.
    pub is_expected: bool,
}

/// Finds an exception or panic in a node's log, whether or not the process survived it. Prefers an unexpected one.
pub(crate) fn exception(log: &Path) -> Option<Exception> {
    // The windows overlap, so that a traceback on the edge of one is complete in the next.
    let windows = (0..fs::metadata(log).ok()?.len()).step_by(LOG_SEARCH_BYTES as usize / 2);
    let texts = windows.filter_map(|from| read_window(log, from));
    let causes = texts.flat_map(|text| Cause::find(&text).into_iter().chain(Cause::find_each(&text)));
    let mut errors = causes.filter(|cause| cause.is_error).peekable();

    let first = errors.peek()?.clone();
    let cause = errors.find(|cause| !cause.is_expected()).unwrap_or(first);
    Some(Exception { description: cause.describe(), is_expected: cause.is_expected() })
}

/// Reads up to [`LOG_SEARCH_BYTES`] bytes of a log, starting at the offset `from`.
fn read_window(log: &Path, from: u64) -> Option<String> {
    let mut log = File::open(log).ok()?;
    log.seek(SeekFrom::Start(from)).ok()?;
    let mut bytes = Vec::new();
    log.take(LOG_SEARCH_BYTES).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy_owned(bytes))
}

/// Signals a process and its descendants, which may have exited already.
fn signal_group(child: &Child, signal: Signal) {
    if let Some(pid) = Pid::from_raw(child.id().cast_signed()) {
        let _ = kill_process_group(pid, signal);
    }
}

impl Drop for Processes<'_, '_> {
    fn drop(&mut self) {
        for node in 0..self.children.len() {
            self.kill(node);
        }
    }
}

/// Replaces [`FOLDER`] in an argument with the node's data directory.
fn with_folder(arg: &OsStr, folder: &Path) -> OsString {
    match arg.to_str() {
        Some(text) if text.contains(FOLDER) => text.replace(FOLDER, &folder.to_string_lossy()).into(),
        Some(_) | None => arg.to_owned(),
    }
}

fn wait_briefly(child: &mut Child) -> Option<ExitStatus> {
    let until = Instant::now() + Duration::from_millis(500);
    while Instant::now() < until {
        if let Ok(Some(status)) = child.try_wait() {
            return Some(status);
        }
        thread::sleep(Duration::from_millis(2));
    }
    None
}

fn read_lines(stdout: ChildStdout, node: usize, incarnation: u64, to_lab: &SyncSender<Line>) {
    let mut stdout = BufReader::with_capacity(64 << 10, stdout);
    loop {
        let mut text = Vec::new();
        let read = (&mut stdout).take(LINE_MAX).read_until(b'\n', &mut text);
        let event = if !matches!(read, Ok(count) if count > 0) {
            StdoutEvent::End
        } else if text.last() == Some(&b'\n') {
            text.pop();
            StdoutEvent::Line(text)
        } else if text.len() < LINE_MAX as usize {
            StdoutEvent::Unterminated
        } else {
            StdoutEvent::Line(text)
        };

        let is_end = matches!(event, StdoutEvent::End);
        let sent = to_lab.send(Line { node, incarnation, event });
        if sent.is_err() || is_end {
            return;
        }
    }
}
