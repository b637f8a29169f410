name: setup
description: Installs the compiler, and what `cargo xtask` needs to install servers and tools.

inputs:
  rust:
    description: The compiler. It is pinned to the minimum version, and a new clippy would fail an unchanged commit.
    default: 1.100.1
  cache:
    description: The name of a cache of compiled dependencies. Without one, the job builds from scratch.
    default: ""
  save-cache:
    description: Whether this job fills the cache. Only runs on `main` ever do.
    default: "true"

runs:
  using: composite
  steps:
    - shell: bash
      env:
        RUST: ${{ inputs.rust }}
      run: |
        rustup toolchain install "$RUST" --profile minimal --component clippy,rustfmt --no-self-update
        rustup default "$RUST"

    - if: inputs.cache != ''
      uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cache }}
        save-if: ${{ inputs.save-cache == 'true' && github.ref == 'refs/heads/main' }}
        cache-bin: false

    # For MySQL, Kubernetes, MinIO, Valkey and `cargo-deny`.
    - if: runner.os == 'Linux'
      uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
        micromamba-binary-path: ${{ runner.temp }}/micromamba/micromamba

    # For dynalite and Azurite.
    - if: runner.os == 'Linux'
      uses: actions/setup-node@v7
      with:
        node-version: 26

    - if: runner.os == 'Linux'
      shell: bash
      run: |
        echo "$RUNNER_TEMP/micromamba" >>"$GITHUB_PATH"
        # The cache would keep the tools' directories in `target`, but not their files.
        echo "LOCK_TEST_TOOLS=$RUNNER_TEMP/tools" >>"$GITHUB_ENV"
        # Ubuntu 24.04 forbids the user namespaces that the tests of `lockctl` create.
        sudo sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0
