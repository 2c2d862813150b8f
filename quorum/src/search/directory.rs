//! A data directory: the log, the next log during a fetch, and the record. A crash loses what was not synced.

use rumormill_sim::{Condition, Disk, Micros};

use super::dice::Dice;
use super::setup::Setup;
use crate::{Loaded, Save};

pub(super) struct Directory {
    current: Disk,
    next: Option<Disk>,
    /// What a restart would load now.
    pub(super) record: Loaded,
    /// The write of the record that is in flight, and when it ends.
    pub(super) save: Option<(Save, Micros)>,
    condition: Condition,
    log_us: Micros,
    record_us: Micros,
}

impl Directory {
    pub(super) fn new(setup: &Setup, dice: &mut Dice) -> Self {
        Self {
            current: Disk::new(setup.log_us, dice.roll()),
            next: None,
            record: Loaded::default(),
            save: None,
            condition: Condition::Works,
            log_us: setup.log_us,
            record_us: setup.record_us,
        }
    }

    /// The log in use.
    pub(super) fn log(&mut self) -> &mut Disk {
        self.next.as_mut().unwrap_or(&mut self.current)
    }

    pub(super) fn condition(&self) -> Condition {
        self.condition
    }

    /// A full disk still saves the record, which is overwritten in place.
    pub(super) fn set_condition(&mut self, condition: Condition) {
        self.condition = condition;
        self.current.set_condition(condition);
        self.log().set_condition(condition);
    }

    pub(super) fn start_next_log(&mut self, dice: &mut Dice) {
        self.next = Some(Disk::new(self.log_us, dice.roll()));
        self.set_condition(self.condition);
    }

    pub(super) fn drop_next_log(&mut self) {
        self.next = None;
    }

    pub(super) fn start_save(&mut self, save: Save, dice: &mut Dice, now_us: Micros) {
        assert!(self.save.is_none(), "only one write of the record may be in flight");
        self.save = Some((save, now_us + 1 + dice.below(self.record_us)));
    }

    fn save_due(&self) -> Option<Micros> {
        self.save.as_ref().filter(|_| self.condition != Condition::Stands).map(|(_, due_us)| *due_us)
    }

    /// When the next write ends.
    pub(super) fn next_deadline(&self) -> Option<Micros> {
        self.next.as_ref().unwrap_or(&self.current).poll_timeout().into_iter().chain(self.save_due()).min()
    }

    /// Returns whether a write of the record has just become durable.
    pub(super) fn poll_saved(&mut self, now_us: Micros) -> bool {
        let is_due = self.save_due().is_some_and(|due_us| due_us <= now_us);
        let Some((save, _)) = self.save.take_if(|_| is_due) else { return false };
        self.complete(save);
        true
    }

    fn complete(&mut self, Save { saved, storage, replaces }: Save) {
        self.record = Loaded { saved, storage: Some(storage) };
        if let Some(next) = self.next.take_if(|_| replaces.is_some()) {
            self.current = next;
        }
    }

    /// Each write in flight survives or not. A swap can also stop between the record and the rename.
    pub(super) fn cut_power(&mut self, dice: &mut Dice) {
        self.log().cut_power();
        if let Some((mut save, _)) = self.save.take().filter(|_| dice.one_in(2)) {
            if let Some(old) = save.replaces.take_if(|_| dice.one_in(2)) {
                save.saved.descent = old;
            }
            self.complete(save);
        }
        self.next = None;
    }
}
