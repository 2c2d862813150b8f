name: soak

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: 1.100.1
  CARGO_INCREMENTAL: 0

jobs:
  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Install Rust and cargo-fuzz
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          cargo install --locked cargo-fuzz@0.13.2
      - name: Restore the inputs that the fuzzer found in earlier nights
        uses: actions/cache@v6
        with:
          path: fuzz/target/soak
          key: soak-${{ github.run_id }}
          restore-keys: soak-
      - name: Search for faults
        run: testing/soak 90
      - name: Keep the logs and inputs of the failures
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: soak
          path: results/soak
