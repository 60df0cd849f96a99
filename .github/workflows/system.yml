name: System tests

# Never add pull_request: these tests run as root on a self-hosted runner. See "Workflows" in
# docs/contributing/test-suites.md.
on:
  push:
    branches: [main]
  schedule:
    - cron: "0 2 * * *"

permissions:
  contents: read

jobs:
  tests:
    # tests/vm boots Debian's kernel package, so the runner must be Debian on x86-64, with Rust, Node.js 26, micromamba
    # and sudo.
    runs-on: [self-hosted, linux, x64, debian]
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade tests build the released commits.
          fetch-depth: 0
      - name: Format, lints and tests
        if: github.event_name != 'schedule'
        # The script has a shorter deadline, at which it names what is still running.
        timeout-minutes: 90
        run: sudo .ci/run
      - name: The same, with all rotating and long suites
        if: github.event_name == 'schedule'
        run: sudo .ci/run --all
