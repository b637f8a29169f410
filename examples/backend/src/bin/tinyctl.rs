//! `lockctl` for `tiny://` URLs.

use lock_core::registry::ProviderRegistry;

fn main() -> std::process::ExitCode {
    lockctl::main(ProviderRegistry::new().replacing(lock_tiny::TinyFactory))
}
