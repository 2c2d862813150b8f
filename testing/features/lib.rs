//! This package has no code; its manifest selects features.
