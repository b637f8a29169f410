//! Stops a build for Windows with one error, instead of many unresolved imports.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var_os("CARGO_CFG_UNIX").is_none() {
        println!("cargo::error=the tests that start a server need Unix; on Windows, use WSL");
    }
}
