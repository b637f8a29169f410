//! Allowances for a loaded machine.

/// Returns whether this is a soak run: a part of the nightly tier that expects a quiet machine.
pub fn is_soak() -> bool {
    std::env::var_os("LOCK_TESTKIT_SOAK").is_some()
}

/// Lengthens a timeout for a machine that runs many tests at once. A soak run keeps the default.
pub fn allow_for_load<T>(settings: T, lengthen: impl FnOnce(T) -> T) -> T {
    if is_soak() { settings } else { lengthen(settings) }
}
