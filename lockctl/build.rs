//! Stops a build for Windows with one error. A `compile_error!` would be buried under hundreds of
//! unresolved imports.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var_os("CARGO_CFG_UNIX").is_none() {
        println!("cargo::error=lockctl needs Unix; on Windows, install it in WSL");
    }
}
