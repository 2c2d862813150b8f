//! The types that the feature `defmt` promises to format. The compiler checks them; running them would need a logger.

use rumormill_core::typed::TypeError;
use rumormill_core::{
    Batch, ConfigError, DeletionStats, Dot, Event, Instant, JoinError, Malformed, NodeIndex, Now, OperationError,
    OwnedEvent, Receipt, Recovered, RecoveryError, Rejected, SinkFull, Skipped, Standing, Stats, Sum, Ticket, Timer,
    Transmit, Undone, UpdateError, Wakeup,
};
use rumormill_device::{ReceiveError, StartError};
use rumormill_seal::LeaseError;

const fn implements_format<T: defmt::Format>() {}

const _: () = {
    implements_format::<(ConfigError, JoinError, Malformed, RecoveryError, Rejected, SinkFull)>();
    implements_format::<(OperationError, TypeError, Undone, UpdateError)>();
    implements_format::<(Event<'_>, OwnedEvent)>();
    implements_format::<(DeletionStats, Recovered, Skipped, Standing, Stats)>();
    implements_format::<(Dot, Instant, NodeIndex, Now, Timer, Transmit, Wakeup)>();
    implements_format::<(Batch, Receipt, Sum, Ticket)>();
    implements_format::<(LeaseError, ReceiveError, StartError)>();
};
