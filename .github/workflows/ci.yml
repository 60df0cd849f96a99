name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "0 2 * * *"

permissions:
  contents: read

jobs:
  tests:
    # tests/vm boots Debian's kernel package, so the runner must be Debian on x86-64, with Rust, micromamba and sudo.
    runs-on: [self-hosted, linux, x64, debian]
    # The tests run as root, so code from forks runs only after a maintainer has pushed it to a branch.
    if: github.event_name != 'pull_request' || github.event.pull_request.head.repo.full_name == github.repository
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build the released commits.
          fetch-depth: 0
      - name: Format, lints and tests
        if: github.event_name != 'schedule'
        run: sudo .ci/run
      - name: The same, with the long suites
        if: github.event_name == 'schedule'
        run: sudo .ci/run --all

  licences:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
