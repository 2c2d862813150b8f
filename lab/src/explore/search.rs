//! Parallel depth-first search with iterative deepening.
//!
//! The first pass covers all trails of one step (or detour), the second pass those of two, and so on. The first
//! violation found is therefore among the shortest, and an interrupted search still has complete passes. Each pass
//! revisits the states of earlier passes, but most of its states are new. Each worker has its own stack, and hands the
//! older half, which holds most of the work, to an idle worker.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rumormill_core::storage::Storage as _;

use super::fair::{self, Visit};
use super::limit::Limit;
use super::recipe::Recipe;
use super::snapshot::StepCache;
use super::step::Step;
use super::trail::{Memory, Trail, replay_quietly};
use super::violation::Violation;
use super::visited::Visited;
use super::world::{Left, World};
use super::{Ended, Few, Found, HEAP_LIMITS, Options, Reach, Report};

/// One in this many leaves is rerun on the heap.
const SAMPLE: u64 = 20_000;
/// The step limit of a trail, far above what nodes need to go quiet. A trail that reaches it ends as a leaf.
const STEPS_MAX: usize = 2_000;
/// The number of initial states of a fair run that are recorded. Similar runs merge early, so more would only cost
/// memory.
const KNOWN_STEPS: u32 = 3;
/// A worker reports its progress after this many expansions.
const REPORT_EVERY: u32 = 64;

/// The statistics of a search so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// The depth, or number of detours, of the current pass.
    pub reach: u8,
    /// Passes that are complete.
    pub complete: u8,
    /// Steps taken. A state that is reached again counts again.
    pub states: u64,
    /// Distinct states, excluding leaves.
    pub distinct: u64,
    /// Distinct leaves. Each had a fair run.
    pub leaves: u64,
    /// Steps of all fair runs.
    pub leaf_steps: u64,
    /// Node steps that were computed. All others came from the cache.
    pub handled: u64,
    /// Trails that were run on the heap as well.
    pub sampled: u64,
    /// The completed fraction of the current pass. A state's weight is divided evenly among its steps.
    pub share: f64,
    /// The size of the tables of visited states, in bytes.
    pub bytes: usize,
    /// Time since the start.
    pub elapsed: Duration,
}

/// For each documented limit, the number of leaves whose fair run ended with a value that has escaped its deletion.
pub(crate) type LimitCounts = BTreeMap<Limit, u64>;

/// The path to a state. States share common prefixes.
struct Path {
    step: Step,
    before: Option<Rc<Path>>,
}

/// A state that is to be expanded.
struct Job {
    world: World<Few>,
    budget: u8,
    weight: f64,
    path: Option<Rc<Path>>,
    steps: usize,
}

/// A job that is handed to another worker. Threads share no states, so that worker replays the steps.
struct SharedJob {
    steps: Vec<Step>,
    budget: u8,
    weight: f64,
}

/// The state that workers share.
struct Shared<'o> {
    options: &'o Options,
    recipe: Recipe,
    jobs: usize,
    /// Visited states, with their remaining budgets.
    visited: Visited,
    /// The states whose fair run has been checked: leaves, regardless of their remaining faults, and the first states
    /// of fair runs.
    judged: Visited,
    queue: Mutex<Vec<SharedJob>>,
    more: Condvar,
    idle: AtomicUsize,
    stop: AtomicBool,
    progress: Mutex<Progress>,
    limits: Mutex<LimitCounts>,
    broken: Mutex<Option<(Vec<Step>, Violation)>>,
    other_on_heap: Mutex<Option<Vec<Step>>>,
}

/// Runs a search and periodically reports its progress to `tell`. The search stops if `tell` returns false.
///
/// # Errors
/// The options are invalid.
pub(crate) fn run(options: &Options, tell: &mut dyn FnMut(&Progress) -> bool) -> Result<Report, String> {
    options.check()?;
    let recipe = |limits| Recipe::new(options, limits).map_err(|error| format!("the node: {error}"));
    recipe(HEAP_LIMITS)?;

    let from = Trail { options: Options { from: Vec::new(), ..options.clone() }, steps: options.from.clone() };
    let skipped = replay_quietly(&from, Memory::Fixed).map_err(|error| format!("the node: {error}"))?.skipped;
    if let Some(step) = skipped.first() {
        return Err(format!("the search cannot start there: \"{step}\" is not possible at its position"));
    }

    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let shared = Shared {
        options,
        recipe: recipe(Few::LIMITS)?,
        jobs: if options.jobs == 0 { cores } else { options.jobs },
        visited: Visited::new(),
        judged: Visited::new(),
        queue: Mutex::default(),
        more: Condvar::new(),
        idle: AtomicUsize::new(0),
        stop: AtomicBool::new(false),
        progress: Mutex::default(),
        limits: Mutex::default(),
        broken: Mutex::default(),
        other_on_heap: Mutex::default(),
    };

    let started = Instant::now();
    let ended = shared.run_passes(started, tell);

    let broken = lock(&shared.broken).take();
    let found = broken.map(|(steps, violation)| shared.shorten(steps, &violation, started.elapsed()));
    let other_on_heap = lock(&shared.other_on_heap).take().map(|steps| shared.trail(steps));
    let mut progress = *lock(&shared.progress);
    progress.elapsed = started.elapsed();
    let limits = lock(&shared.limits).clone();
    Ok(Report { ended, progress, jobs: shared.jobs, found, other_on_heap, limits })
}

impl Shared<'_> {
    fn run_passes(&self, started: Instant, tell: &mut dyn FnMut(&Progress) -> bool) -> Ended {
        let reaches = match self.options.reach {
            Reach::Depth(last) => 1..=last.max(1),
            Reach::Detours(last) => 0..=last,
        };
        for reach in reaches {
            {
                let mut progress = lock(&self.progress);
                progress.reach = reach;
                progress.share = 0.0;
            }
            if let Some(ended) = self.run_pass(reach, started, tell) {
                return ended;
            }
            lock(&self.progress).complete += 1;
        }
        Ended::Complete
    }

    /// Runs one pass. `None` if it was completed without a violation.
    fn run_pass(&self, reach: u8, started: Instant, tell: &mut dyn FnMut(&Progress) -> bool) -> Option<Ended> {
        lock(&self.queue).push(SharedJob { steps: Vec::new(), budget: reach, weight: 1.0 });
        self.idle.store(0, Ordering::SeqCst);
        let running = AtomicUsize::new(self.jobs);
        let mut bound = None;

        std::thread::scope(|scope| {
            for _ in 0..self.jobs {
                scope.spawn(|| {
                    Worker::new(self).work();
                    running.fetch_sub(1, Ordering::SeqCst);
                });
            }

            let mut pause = Duration::from_micros(200);
            while running.load(Ordering::SeqCst) > 0 {
                std::thread::sleep(pause);
                pause = (pause * 2).min(Duration::from_millis(50));

                let progress = self.refresh_progress(started);
                let keep_running = tell(&progress);
                if bound.is_none() {
                    bound = self.exceeded_bound(&progress);
                }
                if bound.is_none() && !keep_running {
                    bound = Some(Ended::Interrupted);
                }
                if bound.is_some() {
                    self.stop();
                }
            }
        });

        self.refresh_progress(started);
        if lock(&self.broken).is_some() || lock(&self.other_on_heap).is_some() {
            return Some(Ended::Violated);
        }
        bound
    }

    fn refresh_progress(&self, started: Instant) -> Progress {
        let mut progress = lock(&self.progress);
        progress.elapsed = started.elapsed();
        progress.bytes = self.visited.bytes() + self.judged.bytes();
        progress.distinct = self.visited.len() as u64;
        *progress
    }

    fn exceeded_bound(&self, progress: &Progress) -> Option<Ended> {
        if progress.states + progress.leaf_steps > self.options.max_states {
            Some(Ended::States)
        } else if progress.elapsed > self.options.max_time {
            Some(Ended::Time)
        } else if progress.bytes > self.options.max_bytes {
            Some(Ended::Memory)
        } else {
            None
        }
    }

    fn stop(&self) {
        self.stop.store(true, Ordering::SeqCst);
        // A worker that is about to wait holds the lock and checks `stop` first.
        drop(lock(&self.queue));
        self.more.notify_all();
    }

    fn report(&self, steps: Vec<Step>, violation: Violation) {
        lock(&self.broken).get_or_insert((steps, violation));
        self.stop();
    }

    /// The whole trail, from the start of the nodes.
    fn trail(&self, steps: Vec<Step>) -> Trail {
        let steps = self.options.from.iter().copied().chain(steps).collect();
        Trail { options: Options { from: Vec::new(), ..self.options.clone() }, steps }
    }

    fn shorten(&self, steps: Vec<Step>, violation: &Violation, found_after: Duration) -> Found {
        let found_steps = steps.len();
        let (trail, violation) = self.trail(steps).shortened(violation);
        let on_heap = replay_quietly(&trail, Memory::Heap)
            .is_ok_and(|done| done.violation.is_some_and(|other| other.is_like(&violation)));
        Found { violation, trail, found_steps, found_reach: lock(&self.progress).reach, found_after, on_heap }
    }

    /// Waits for a job from another worker. `None` when the search is over.
    fn wait(&self) -> Option<SharedJob> {
        let mut queue = lock(&self.queue);
        let other_idle = self.idle.fetch_add(1, Ordering::SeqCst);
        if other_idle + 1 == self.jobs && queue.is_empty() {
            // All workers are idle, so no more jobs can arrive.
            self.more.notify_all();
            return None;
        }

        loop {
            if self.stop.load(Ordering::SeqCst) {
                return None;
            }
            if let Some(job) = queue.pop() {
                self.idle.fetch_sub(1, Ordering::SeqCst);
                return Some(job);
            }
            if self.idle.load(Ordering::SeqCst) == self.jobs {
                return None;
            }
            queue = self.more.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Worker<'s, 'o> {
    shared: &'s Shared<'o>,
    stack: Vec<Job>,
    steps: Vec<Step>,
    cache: StepCache<Few>,
    /// Counts that this worker has not reported yet.
    states: u64,
    leaf_steps: u64,
    sampled: u64,
    share: f64,
    leaves: u64,
    leaves_reported: u64,
}

impl<'s, 'o> Worker<'s, 'o> {
    fn new(shared: &'s Shared<'o>) -> Self {
        Self {
            shared,
            stack: Vec::new(),
            steps: Vec::new(),
            cache: StepCache::default(),
            states: 0,
            leaf_steps: 0,
            sampled: 0,
            share: 0.0,
            leaves: 0,
            leaves_reported: 0,
        }
    }

    fn work(&mut self) {
        let mut unreported = 0;
        while !self.shared.stop.load(Ordering::Relaxed) {
            let Some(job) = self.next_job() else { break };
            self.expand(&job);

            unreported += 1;
            if unreported >= REPORT_EVERY || self.stack.is_empty() {
                unreported = 0;
                self.report_progress();
            }
            if self.stack.len() > 1 && self.shared.idle.load(Ordering::Relaxed) > 0 {
                self.share_work();
            }
        }
        self.report_progress();
    }

    /// The next job, from this worker's stack or from another worker. `None` when the search is over.
    fn next_job(&mut self) -> Option<Job> {
        if let Some(job) = self.stack.pop() {
            return Some(job);
        }
        let shared_job = self.shared.wait()?;
        self.unpack(shared_job)
    }

    /// Replays the steps that lead to a job. `None` if a step violates an invariant, which can happen only for the
    /// initial state, because all others were reached before.
    fn unpack(&mut self, SharedJob { steps, budget, weight }: SharedJob) -> Option<Job> {
        let mut path = None;
        for step in &steps {
            path = Some(Rc::new(Path { step: *step, before: path }));
        }

        match self.replay(&steps) {
            Ok(world) => Some(Job { world, budget, weight, path, steps: steps.len() }),
            Err(violation) => {
                self.shared.report(steps, violation);
                None
            }
        }
    }

    /// The state after these steps of the search.
    fn replay(&mut self, steps: &[Step]) -> Result<World<Few>, Violation> {
        let Shared { recipe, options, .. } = self.shared;

        // The steps before the search do not count against its writes and faults.
        let mut world = World::start(recipe, Left::UNLIMITED, &mut self.cache)?;
        for step in &options.from {
            world.take(*step, recipe, &mut self.cache)?;
        }

        world.left = options.left();
        for step in steps {
            world.take(*step, recipe, &mut self.cache)?;
        }
        Ok(world)
    }

    fn report_progress(&mut self) {
        let mut progress = lock(&self.shared.progress);
        progress.states += self.states;
        progress.leaf_steps += self.leaf_steps;
        progress.leaves += self.leaves - self.leaves_reported;
        progress.handled += self.cache.handled;
        progress.sampled += self.sampled;
        progress.share += self.share;

        self.states = 0;
        self.leaf_steps = 0;
        self.leaves_reported = self.leaves;
        self.cache.handled = 0;
        self.sampled = 0;
        self.share = 0.0;
    }

    fn share_work(&mut self) {
        let mut queue = lock(&self.shared.queue);
        if queue.is_empty() {
            let older = self.stack.drain(..self.stack.len() / 2);
            queue.extend(older.map(|Job { budget, weight, path, .. }| SharedJob {
                steps: steps_of(path.as_ref()),
                budget,
                weight,
            }));
            drop(queue);
            self.shared.more.notify_all();
        }
    }

    /// Takes all steps that are possible in a state.
    fn expand(&mut self, job: &Job) {
        let mut steps = std::mem::take(&mut self.steps);
        job.world.steps(&self.shared.recipe, &mut steps);
        let fair = job.world.fair_step();
        let by_detours = matches!(self.shared.options.reach, Reach::Detours(_));
        if by_detours {
            // Push the fair step last, so that it is popped first and a trail first runs to its end.
            steps.retain(|step| Some(*step) != fair);
            steps.extend(fair);
        }

        let is_over = by_detours && job.world.latest_clock() > u64::from(self.shared.options.time_limit_s) * 1_000_000;
        if steps.is_empty() || is_over || job.steps >= STEPS_MAX {
            self.steps = steps;
            self.share += job.weight;
            return self.check_leaf(&job.world, job.path.as_ref());
        }

        let weight = job.weight / steps.len() as f64;
        for step in steps.drain(..) {
            let is_free = by_detours && Some(step) == fair;
            let cost = if is_free { 0 } else { 1 };
            // In a search by detours, a job whose budget is exhausted can take only the fair step.
            match job.budget.checked_sub(cost) {
                Some(budget) => self.take(job, step, budget, weight),
                None => self.share += weight,
            }
        }
        self.steps = steps;
    }

    fn take(&mut self, job: &Job, step: Step, budget: u8, weight: f64) {
        self.states += 1;
        let mut world = job.world.clone();
        let taken = world.take(step, &self.shared.recipe, &mut self.cache);
        let path = || Some(Rc::new(Path { step, before: job.path.clone() }));
        match taken {
            Err(violation) => return self.shared.report(steps_of(path().as_ref()), violation),
            Ok(taken) => assert!(taken, "an offered step must be possible"),
        }

        let key = world.key();
        if budget == 0 {
            self.share += weight;
            if !self.shared.visited.contains(key) {
                self.check_leaf(&world, path().as_ref());
            }
            return;
        }

        let is_unexplored = self.shared.visited.offer(key, budget);
        if is_unexplored {
            self.stack.push(Job { world, budget, weight, path: path(), steps: job.steps + 1 });
        } else {
            self.share += weight;
        }
    }

    /// Heals a state and runs the fair schedule to the end.
    fn check_leaf(&mut self, world: &World<Few>, path: Option<&Rc<Path>>) {
        let is_new = self.shared.judged.offer(world.fair_key(), 0);
        if !is_new {
            return;
        }

        let mut world = world.clone();
        let before = self.cache.inputs;
        let mut steps = 0;
        let ended = fair::run(&mut world, &self.shared.recipe, &mut self.cache, |world| {
            steps += 1;
            if steps > KNOWN_STEPS {
                return Visit::Unjudged;
            }
            let is_new = self.shared.judged.offer(world.fair_key(), 0);
            if is_new { Visit::Unjudged } else { Visit::Judged }
        });
        self.leaf_steps += self.cache.inputs - before;
        self.leaves += 1;
        if let Some(limit) = world.met_limit() {
            *lock(&self.shared.limits).entry(limit).or_default() += 1;
        }

        if let Err(violation) = ended {
            self.shared.report(steps_of(path), violation);
        } else if self.leaves % SAMPLE == 1 {
            self.sampled += 1;
            let trail = self.shared.trail(steps_of(path));
            let lines = |memory| replay_quietly(&trail, memory).map(|done| (done.lines, done.violation));
            if lines(Memory::Fixed) != lines(Memory::Heap) {
                lock(&self.shared.other_on_heap).get_or_insert(trail.steps);
                self.shared.stop();
            }
        }
    }
}

/// The steps of a path, in order.
fn steps_of(path: Option<&Rc<Path>>) -> Vec<Step> {
    let mut steps: Vec<Step> = std::iter::successors(path, |path| path.before.as_ref()).map(|path| path.step).collect();
    steps.reverse();
    steps
}
