//! Report metadata: the date of the run and the range selected by `--diagram`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::options::RunOptions;
use super::output::date;
use super::window::window;
use crate::report::About;
use crate::settings::{Micros, Settings};

/// The metadata of a run that started `ago_us` microseconds ago.
pub(super) fn about(options: &RunOptions, settings: &Settings, ago_us: Micros) -> Result<About, String> {
    let began = SystemTime::now().checked_sub(Duration::from_micros(ago_us)).unwrap_or(UNIX_EPOCH);
    let digits = date(began.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());

    let part = |from: usize, until: usize| digits.get(from..until).unwrap_or_default();
    let day = [part(0, 4), part(4, 6), part(6, 8)].join("-");
    let time = [part(9, 11), part(11, 13)].join(":");
    Ok(About { date: format!("{day} {time} UTC"), window: window(options.diagram.as_deref(), settings.seats())? })
}
