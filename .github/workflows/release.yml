name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    # deploy/release needs its glibc.
    container: rust:1-bookworm
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag is the version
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
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/dist
          if-no-files-found: error

  # A job of its own, so that no build script of a dependency runs with the permission to write.
  publish:
    needs: build
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum --check SHA256SUMS
          case $GITHUB_REF_NAME in *-*) set -- --prerelease ;; esac
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes "$@" ./*
