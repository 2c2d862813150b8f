//! The types that the feature `defmt` promises to format. The compiler checks them; running them would need a logger.

use rumormill_core::typed::TypeError;
use rumormill_core::{
    ConfigError, DeletionStats, Event, JoinError, Malformed, OperationError, OwnedEvent, Recovered, RecoveryError,
    Rejected, SinkFull, Skipped, Standing, Stats, Undone, UpdateError,
};
use rumormill_device::{Refused, StartError};
use rumormill_seal::LeaseError;

const fn implements_format<T: defmt::Format>() {}

const _: () = {
    implements_format::<(ConfigError, JoinError, Malformed, RecoveryError, Rejected, SinkFull)>();
    implements_format::<(OperationError, TypeError, Undone, UpdateError)>();
    implements_format::<(Event<'_>, OwnedEvent)>();
    implements_format::<(DeletionStats, Recovered, Skipped, Standing, Stats)>();
    implements_format::<(LeaseError, Refused, StartError)>();
};
