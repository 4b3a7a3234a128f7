name: Prepare the container
description: Installs the Rust components and micromamba, and restores the caches.

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
        init-shell: none
    - shell: bash
      run: |
        rustup component add clippy rustfmt
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        echo "$RUNNER_TEMP/bin" >> "$GITHUB_PATH"
    # All jobs build the same dependencies, so they share one cache.
    - uses: Swatinem/rust-cache@v2
      with:
        shared-key: linux
        save-if: ${{ github.ref == 'refs/heads/main' && github.job == 'change' }}
