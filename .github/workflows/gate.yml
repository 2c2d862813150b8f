name: gate

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # The minimum supported version. A newer clippy may add warnings, which the gate rejects.
  RUSTUP_TOOLCHAIN: 1.100.1
  CARGO_INCREMENTAL: 0

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          # The checks of released versions build the last release from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component rustfmt,clippy
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cargo/registry
            firmware/target
            fuzz/target
            target/debug
            target/platforms
            target/released
          key: gate-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.*', '*/Cargo.*', 'testing/checks/released/*/commit') }}
      - name: Run the gate
        run: .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cargo/registry
            target/debug
          key: macos-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.*', '*/Cargo.*') }}
      - name: Run the demo
        run: cargo run --locked --bin rumormill-net -- demo
      - name: Run the tests
        run: cargo test --locked --no-fail-fast
      - name: Run the slow tests
        # The skipped tests need a small file system.
        run: cargo test --locked --no-fail-fast --tests -- --ignored --skip endpoint_agree_with_a_full_disk --skip until_space_is_freed
