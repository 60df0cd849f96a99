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
    runs-on: ubuntu-latest
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build the released commits.
          fetch-depth: 0
      - uses: taiki-e/install-action@nextest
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
