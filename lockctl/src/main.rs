//! `lockctl` with the built-in stores.

use std::process::ExitCode;

/// The schemes that a default build lacks, their features, and whether this build has them.
const CLOUDS: [(&str, &str, bool); 4] = [
    ("az", "azure", cfg!(feature = "azure")),
    ("dynamodb", "dynamodb", cfg!(feature = "dynamodb")),
    ("gs", "gcs", cfg!(feature = "gcs")),
    ("s3", "s3", cfg!(feature = "s3")),
];

fn main() -> ExitCode {
    let missing = CLOUDS.into_iter().filter(|(.., is_enabled)| !is_enabled);
    lockctl::main(missing.fold(leasehold::registry(), |registry, (scheme, feature, _)| {
        let reason = format!(
            "this program was built without the `{feature}` feature; use a release binary, or add \
             `--features {feature}` to `cargo install`"
        );
        registry.disable(&[scheme], &reason)
    }))
}
