name: setup
description: Installs the compiler, and what `cargo xtask` needs to install servers and tools.

inputs:
  rust:
    description: The compiler. It is pinned, because a new clippy would fail an unchanged commit.
    default: 1.95.0

runs:
  using: composite
  steps:
    - shell: bash
      env:
        RUST: ${{ inputs.rust }}
      run: |
        rustup toolchain install "$RUST" --profile minimal --component clippy,rustfmt --no-self-update
        rustup default "$RUST"

    # For MySQL, Kubernetes, MinIO, Valkey, `cargo-deny` and other compilers.
    - if: runner.os == 'Linux'
      uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
        micromamba-binary-path: ${{ runner.temp }}/micromamba/micromamba

    # For dynalite and Azurite.
    - if: runner.os == 'Linux'
      uses: actions/setup-node@v4
      with:
        node-version: 20

    # Ubuntu 24.04 forbids the user namespaces that the tests of `lockctl` create.
    - if: runner.os == 'Linux'
      shell: bash
      run: |
        echo "$RUNNER_TEMP/micromamba" >>"$GITHUB_PATH"
        sudo sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0
