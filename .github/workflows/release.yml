name: Release

on:
  push:
    tags: ["v*"]
  # Builds and tests the artifacts without publishing them.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    uses: ./.github/workflows/ci.yml

  build:
    runs-on: ubuntu-latest
    # deploy/release needs its glibc.
    container: rust:1.100.1-bookworm
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v6
      - name: Check that the tag is the version
        if: github.ref_type == 'tag'
        shell: bash
        run: |
          . deploy/common.sh
          version=v$(workspace_version Cargo.toml)
          [ "$GITHUB_REF_NAME" = "$version" ] || { echo "the tag must be $version, as in Cargo.toml" >&2; exit 1; }
      - name: Build
        env:
          ROSTER_RELEASE_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
        run: |
          git config --global --add safe.directory "$PWD"
          deploy/release
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/dist
          if-no-files-found: error

  linux:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        architecture: [amd64, arm64]
        format: [deb, tar.gz]
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    env:
      RCTL: dist/rctl-linux-${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: dist
      - run: chmod +x "$RCTL" && tests/smoke/run client "$RCTL"
      - run: sudo apt-get update && sudo apt-get install -y nftables openssh-server
      - name: Open Docker's firewall, as in docs/setup.md
        run: |
          sudo iptables -I DOCKER-USER -i roster0 -j ACCEPT
          sudo iptables -I DOCKER-USER -o roster0 -j ACCEPT
      - run: tests/smoke/run install "$RCTL" dist/roster_*_${{ matrix.architecture }}.${{ matrix.format }}
      - run: tests/smoke/run stack "$RCTL"
      - if: failure()
        run: sudo journalctl --no-pager -u 'roster-*'

  macos:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        include:
          - {architecture: amd64, runner: macos-15-intel}
          - {architecture: arm64, runner: macos-15}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    env:
      RCTL: dist/rctl-macos-${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: dist
      - run: chmod +x "$RCTL" && tests/smoke/run client "$RCTL"

  # A job of its own, so that no build script of a dependency runs with the permission to write.
  publish:
    needs: [tests, linux, macos]
    if: github.event_name == 'push'
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum --check SHA256SUMS
          case $GITHUB_REF_NAME in *-*) set -- --prerelease ;; esac
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes "$@" ./*
