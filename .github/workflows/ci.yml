name: CI

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  change:
    if: github.event_name == 'pull_request' || github.event_name == 'push'
    strategy:
      fail-fast: false
      matrix:
        part: [tests, compat, timing]
    runs-on: ubuntu-latest
    container:
      image: rust:1.100-bookworm
      # Tests use network namespaces, mounts and loop devices.
      options: --privileged --init --volume /dev:/dev
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # The tests of upgrades build earlier releases.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: .ci/run ${{ matrix.part }}

  suites:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: echo "names=$(.ci/full --list | jq --raw-input . | jq --slurp --compact-output .)" >> "$GITHUB_OUTPUT"

  nightly:
    needs: suites
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.suites.outputs.names) }}
    runs-on: ubuntu-latest
    container:
      image: rust:1.100-bookworm
      # Tests use network namespaces, mounts and loop devices.
      options: --privileged --init --volume /dev:/dev
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          # The tests of upgrades build earlier releases.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: .ci/full ${{ matrix.suite }}

  macos:
    # A release builds for macOS in a job of its own, whose failure does not hold back the packages for Linux.
    if: github.ref_type != 'tag'
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - uses: Swatinem/rust-cache@v2
      - run: cargo run --locked -- dev --for 30s
