//! `lockctl` for `folder://` URLs.

use lock_core::registry::ProviderRegistry;

fn main() -> std::process::ExitCode {
    lockctl::main(ProviderRegistry::new().replacing(lock_folder::FolderFactory))
}
