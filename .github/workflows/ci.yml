name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  # The commands of the README.
  quick-start:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      # The same version as in release.yml.
      - run: rustup toolchain install 1.100.1 --profile minimal && rustup default 1.100.1
      - name: Open Docker's firewall, as in docs/setup.md
        run: |
          sudo iptables -I DOCKER-USER -i roster0 -j ACCEPT
          sudo iptables -I DOCKER-USER -o roster0 -j ACCEPT
      - run: sudo deploy/quickstart
      - run: sudo deploy/quickstart down
      - run: sudo tests/run

  licences:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v6
      - uses: EmbarkStudios/cargo-deny-action@v2
