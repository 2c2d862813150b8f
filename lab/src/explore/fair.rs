//! The fair run at a leaf: faults stop, every message is delivered and every timer fires.

use super::recipe::Recipe;
use super::snapshot::StepCache;
use super::step::Step;
use super::violation::Violation;
use super::world::World;
use rumormill_core::data_type::Application;

/// The step limit of a run. It bounds a message storm, which takes no virtual time and would never end. A correct run
/// needs about 1% of it.
const STEPS_MAX: usize = 10_000;
/// Only this many initial steps of a run are cached. Later steps rarely recur in another run.
const CACHED_STEPS: usize = 4;

/// Whether another fair run has passed through a state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Visit {
    /// That run checks everything that follows from the state.
    Judged,
    Unjudged,
}

/// Runs the fair schedule and checks the final state. `visit` is called with each intermediate state. The run ends early
/// at a state that is judged, unless a write was lost since the start of this run.
///
/// # Errors
/// The invariant that was violated during or at the end of the run.
pub(super) fn run<S: Application>(
    world: &mut World<S>,
    recipe: &Recipe,
    cache: &mut StepCache<S>,
    visit: impl FnMut(&World<S>) -> Visit,
) -> Result<(), Violation> {
    let ended = run_steps(world, recipe, cache, visit);
    cache.in_place = false;
    ended
}

fn run_steps<S: Application>(
    world: &mut World<S>,
    recipe: &Recipe,
    cache: &mut StepCache<S>,
    mut visit: impl FnMut(&World<S>) -> Visit,
) -> Result<(), Violation> {
    world.heal();
    let surviving = world.surviving();
    let start_us = world.latest_clock();

    for steps in 0..STEPS_MAX {
        cache.in_place = steps >= CACHED_STEPS;
        let Some(step) = world.fair_step() else { break };
        let is_out_of_time = step == Step::Wait && world.latest_clock() - start_us > recipe.recovery_us;
        if world.is_done(recipe, surviving) || is_out_of_time {
            break;
        }

        world.take(step, recipe, cache)?;
        let visited = visit(world);
        if visited == Visit::Judged && surviving.difference(world.surviving()).is_empty() {
            return Ok(());
        }
    }

    world.judge(recipe, surviving)
}
