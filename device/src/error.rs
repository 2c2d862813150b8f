//! The errors of a device.

use rumormill_core::{Bound, ConfigError, JoinError, RecoveryError, Rejected};
use rumormill_seal::{Dropped, SealError};

/// The message for a flash failure.
pub(crate) const NO_FLASH: &str = "the flash is too small for the state, or does not retain writes";
/// The message for a change that would leave too little of a bank free.
pub(crate) const FLASH_FULL: &str =
    "flash full: the state has reached the limit of the log's area; reuse keys, or enlarge the area to area_bytes";
/// The message for a change that does not fit into the staging buffer.
pub(crate) const STAGE_FULL: &str =
    "the change, with any pending ones, exceeds staged_bytes; raise staged_bytes, or make fewer changes at a time";

/// Why a running device has stopped.
#[derive(Clone, Copy)]
pub(crate) enum Failure {
    Flash,
    /// The device needs a new epoch, and has no free row.
    Rows,
}

impl Failure {
    /// The cause, for a device with this many rows.
    pub(crate) fn bound(self, rows: usize) -> Bound {
        match self {
            Self::Flash => Bound::Disk(&NO_FLASH),
            Self::Rows => Bound::Rows(rows),
        }
    }
}

/// A condition that is reported to the program once.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Notice {
    Absent,
    Pending,
    Reported,
}

impl Notice {
    pub(crate) fn raise(&mut self) {
        if *self == Self::Absent {
            *self = Self::Pending;
        }
    }
}

/// Why a device cannot start. The data in flash is left unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[non_exhaustive]
pub enum StartError {
    /// The configuration or member list is invalid.
    Join(JoinError),
    /// The stored data belongs to another cluster, exceeds the capacities, or is corrupt. The capacities are also
    /// exceeded once the device has needed a new epoch and found no free row.
    Recovery(RecoveryError),
    /// The secret is too short.
    Seal(SealError),
    /// The flash is too small for the state, or does not retain writes. A state that has outgrown its area needs
    /// [`Device::enlarge_log`](crate::Device::enlarge_log).
    Flash,
    /// `BUFFER` was reduced, and a stored batch no longer fits.
    Buffer,
    /// This node's id was seen with the maximum incarnation number. The node needs a new id.
    NameUsedUp,
    /// The radio's frames are too small for the longest entry that the capacities allow.
    FrameBytes {
        /// The minimum frame size for these capacities and this strategy.
        min: usize,
    },
    /// The flash is neither blank nor a log, so it may hold the firmware.
    OtherData,
    /// The log was written to a flash area of another size, or the previous area that was passed to
    /// [`Device::enlarge_log`](crate::Device::enlarge_log) is wrong.
    Resized,
}

impl core::fmt::Display for StartError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Join(error) => error.fmt(f),
            Self::Recovery(RecoveryError::OtherMembers) => f.write_str(
                "the member list must have all ids that are stored in flash, and new ids must sort after them; to replace \
                 a board, keep its id and raise Config::incarnation",
            ),
            Self::Recovery(RecoveryError::Damaged) => f.write_str(
                "the log is damaged, or its flash area has changed; restore the area, or erase it and raise \
                 Config::incarnation",
            ),
            Self::Recovery(RecoveryError::Full(Bound::Rows(rows))) => write!(
                f,
                "this board needs more than its {rows} rows; raise `rows` in the firmware of every member, and keep \
                 their flash"
            ),
            Self::Recovery(error) => error.fmt(f),
            Self::Seal(error) => error.fmt(f),
            Self::Flash => f.write_str(NO_FLASH),
            Self::OtherData => f.write_str(
                "the flash is neither blank nor a log; pass a partition that excludes the firmware, and erase it once",
            ),
            Self::Resized => f.write_str(
                "the flash area has changed its size; restore the size, call Device::enlarge_log with the previous area \
                 inside one half of the new one, or erase the area and raise Config::incarnation",
            ),
            Self::Buffer => f.write_str("a stored batch does not fit; restore the previous BUFFER size"),
            Self::NameUsedUp => f.write_str("this node's incarnation numbers are exhausted; give it a new id"),
            Self::FrameBytes { min } => {
                write!(f, "a frame must carry at least {min} bytes; raise frame_bytes, or lower text_bytes or id_bytes")
            }
        }
    }
}

impl core::error::Error for StartError {}

impl From<ConfigError> for StartError {
    fn from(error: ConfigError) -> Self {
        Self::Join(JoinError::Config(error))
    }
}

/// Why a datagram was ignored. The sender must not be notified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[non_exhaustive]
pub enum ReceiveError {
    /// The datagram is not authentic, or is a replay.
    Dropped(Dropped),
    /// The node rejected the message.
    Rejected(Rejected),
}

impl core::fmt::Display for ReceiveError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Dropped(why) => why.fmt(f),
            Self::Rejected(why) => why.fmt(f),
        }
    }
}

impl core::error::Error for ReceiveError {}
