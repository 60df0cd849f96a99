# shellcheck shell=bash
# Keeps builds that are the same in every clone outside the checkout. Sourced after deploy/common.sh. The cache may be
# deleted between runs. An entry appears only when it is complete, and a run without the cache only takes longer.

TEST_CACHE=${ROSTER_TEST_CACHE:-/var/cache/roster-tests}

# fill_cache ENTRY COMMAND...: creates the entry from what the command writes to the directory that it gets as its last
# argument.
fill_cache() {
    local partial=$TEST_CACHE/partial-$RANDOM$RANDOM
    if mkdir -p "$partial" && "${@:2}" "$partial" && sync -f "$partial" && mv -T "$partial" "$TEST_CACHE/$1"; then
        # Interrupted runs leave these.
        find "$TEST_CACHE" -maxdepth 1 -name 'partial-*' -mtime +0 -exec rm -rf {} +
    else
        echo "warning: cannot store $1 in $TEST_CACHE" >&2
        rm -rf "$partial"
    fi
}

# The name of the entry for a target directory's third-party crates. Cargo checks them again, so a digest that misses a
# change costs only time.
dependencies_entry() {
    echo "${1##*/}-$({ rustc -vV && cat Cargo.{lock,toml} .cargo/config.toml; } | sha256sum | cut -c 1-16)"
}

# restore_dependencies DIRECTORY: fills a new target directory, if the cache has its third-party crates.
restore_dependencies() {
    local entry
    entry=$TEST_CACHE/$(dependencies_entry "$1")
    [ ! -d "$1/debug" ] && [ -d "$entry" ] || return 0
    echo "Using the third-party crates in $entry"
    # The rename keeps cargo from using an interrupted copy.
    mkdir -p "$1" && rm -rf "$1/restored" && cp -a "$entry" "$1/restored" && mv -T "$1/restored" "$1/debug" \
        || echo "warning: cannot copy them, so they are built again" >&2
}

# save_dependencies DIRECTORY: replaces the earlier entry for that target directory, because each takes a gigabyte.
save_dependencies() {
    local entry
    entry=$(dependencies_entry "$1")
    [ ! -d "$TEST_CACHE/$entry" ] || return 0
    rm -rf "${TEST_CACHE:?}/${entry%-*}"-*
    fill_cache "$entry" copy_dependencies_from "$1"
}

copy_dependencies_from() { for_dependencies "$1" cp -a --parents -t "$2"; }
