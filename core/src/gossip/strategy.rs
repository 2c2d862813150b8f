//! The strategies that a user can choose.

use crate::storage::Storage;

/// Generates [`Strategy`] and its name lists from one definition, so that no list can miss a strategy.
macro_rules! strategies {
    ($(#[$doc:meta])* $first:ident = $first_name:literal, $($(#[$docs:meta])* $next:ident = $next_name:literal,)+) => {
        /// The strategy that disseminates the state.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize))]
        #[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
        pub enum Strategy {
            $(#[$doc])*
            #[default]
            $first,
            $($(#[$docs])* $next,)+
        }

        impl Strategy {
            /// All strategies.
            pub const ALL: [Self; [$first_name, $($next_name),+].len()] = [Self::$first, $(Self::$next),+];
            /// The valid names, formatted for the error message about an unknown strategy.
            pub(crate) const NAMES: &'static str = concat!('"', $first_name, '"', $(" or \"", $next_name, '"'),+);

            /// The name on the wire and on the command line.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    Self::$first => $first_name,
                    $(Self::$next => $next_name,)+
                }
            }
        }
    };
}

strategies! {
    /// Rumor mongering, repaired by anti-entropy (Demers et al., "Epidemic algorithms for replicated database
    /// maintenance", 1987).
    Rumor = "rumor",
    /// One node, the relay, collects changes from all nodes and forwards them to all nodes. Any node can be the relay.
    /// Needs about a quarter as many messages as `rumor`.
    Relay = "relay",
}

impl Strategy {
    /// Whether the strategy is available with storage `S`.
    #[must_use]
    pub(crate) const fn is_available<S: Storage>(self) -> bool {
        match self {
            Self::Rumor => true,
            Self::Relay => S::ADJUSTABLE || S::LIMITS.relay > 0,
        }
    }

    /// Whether the strategy's message headers include a [`Control`](crate::header::Control).
    #[must_use]
    pub(crate) const fn sends_control(self) -> bool {
        match self {
            Self::Rumor => false,
            Self::Relay => true,
        }
    }
}
