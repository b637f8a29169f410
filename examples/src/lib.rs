//! The examples are in the parent directory. Cargo requires a library or binary next to them.
