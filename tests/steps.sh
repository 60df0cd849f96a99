# shellcheck shell=bash disable=SC2154
# The steps of tests/run, which sources this file and sets $tier, $steps, $names, $work and $no_containers.

declare -A TIERS
TIERS[quick]="build unit containers cluster"
TIERS[ci]="tools ${TIERS[quick]} system vm upgrade lints portable"
TIERS[all]="${TIERS[ci]} simulation nft macos systemd setup release fuzz"

# contains LIST WORD...: whether one of the words is in the list.
contains() {
    local word
    for word in "${@:2}"; do [[ " $1 " != *" $word "* ]] || return 0; done
    return 1
}

skip() { echo "SKIPPED: $*" >> "$ROSTER_SKIPS"; }

# Prints a list of steps, after those that they need.
with_prerequisites() {
    local step
    if contains "$1" tools system lints nft || [ "$tier" != quick ]; then printf 'tools '; fi
    if contains "$1" build unit simulation containers cluster named system vm upgrade nft; then printf 'build '; fi
    for step in $1; do contains "tools build" "$step" || printf '%s ' "$step"; done
}

# Prints why this host cannot run the step, or nothing.
obstacle() {
    if contains "tools build unit simulation named lints portable macos" "$1"; then
        return
    elif [ -n "$no_containers" ]; then
        echo "$no_containers"
    elif contains "upgrade systemd setup" "$1" && ! releases &> /dev/null; then
        echo "this clone lacks the released commits: run git fetch --unshallow"
    elif contains "vm systemd setup release" "$1" && [ "$(uname -m)" != x86_64 ]; then
        echo "its virtual machines need an x86-64 host"
    fi
}

# The commits to upgrade from: all releases with --all, and otherwise the newest.
releases() {
    local selection=(--max-count=1 --topo-order)
    [ "$tier" != all ] || selection=(--no-walk)
    cat tests/released/*/commit | xargs git rev-list "${selection[@]}"
}

main_mechanisms() { grep '^[a-z]' tests/main-mechanisms; }

# Tests talk to servers in their own namespaces, and compare the messages of other programs.
TEST_ENVIRONMENT=(env --unset={http_proxy,https_proxy,all_proxy,HTTP_PROXY,HTTPS_PROXY,ALL_PROXY,LANGUAGE} LC_ALL=C.UTF-8)
# Always the whole workspace: with one package, the workspace's own crates may have other features. Four threads even
# on two CPUs, because tests mostly wait.
CARGO_TEST=("${TEST_ENVIRONMENT[@]}" "RUST_TEST_THREADS=${RUST_TEST_THREADS:-4}" cargo test --locked --workspace --no-fail-fast)
# Tests with this prefix are programs that other tests start.
NO_SUBPROCESSES=(--skip subprocess_)

nextest() { cargo nextest run --locked --workspace --profile "${tier/quick/ci}" --status-level slow "$@"; }

# Omits the names of passed and ignored tests, and the results of programs in which no test ran.
summarize() {
    sed -uE '/^(test .* \.\.\. (ok|ignored.*)|running [0-9]+ tests?|test result: ok\. 0 passed.*|)$/d' | tee "$work/output"
}

step_tools() { (install_tools); }

# What later steps compile is begun now, with the CPU time that the tests leave.
step_build() {
    cargo test --locked --workspace --no-run 2>&1 | grep --line-buffered -v '^ *Executable ' || return
    if contains "${steps[*]}" upgrade && [ -z "$(obstacle upgrade)" ]; then
        # The step repeats a build that has failed, and shows its errors.
        releases | xargs -n 1 nice -n 19 tests/upgrade --build &> /dev/null &
        release_builds=$!
    fi
    ! contains "${steps[*]}" lints || start_lints
}

step_unit() {
    local unprivileged=()
    # So that a test fails if it needs root and is not marked.
    [ -n "$no_containers" ] || unprivileged=(setpriv '--bounding-set=-sys_admin,-net_admin,-mknod,-chown' --inh-caps=-all)
    "${unprivileged[@]}" "${CARGO_TEST[@]}" --tests 2>&1 | summarize
}

# The step `unit` draws the same histories on every run.
step_simulation() {
    local settings=("PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-$((RANDOM << 15 | RANDOM))}" "PROPTEST_CASES=${PROPTEST_CASES:-500}")
    echo "${settings[*]} repeats this step"
    env "${settings[@]}" "${CARGO_TEST[@]}" --lib -- the_guarantees_hold 2>&1 | summarize
}

step_containers() {
    "${CARGO_TEST[@]}" --lib --test={runtime,containers,load} -- --ignored "${NO_SUBPROCESSES[@]}" 2>&1 | summarize
}

step_cluster() {
    local tests
    mapfile -t tests < <(main_mechanisms)
    "${CARGO_TEST[@]}" --test={node,cluster} -- --ignored --exact "${tests[@]}" | tee "$work/output" || return
    [ "$(count_passed)" -eq ${#tests[@]} ] || ! echo "tests/main-mechanisms names a test that does not exist"
}

count_passed() { awk '/^test result: / { count += $4 } END { print count + 0 }' "$work/output"; }

step_named() {
    local options=(--include-ignored "${NO_SUBPROCESSES[@]}")
    if [ "$tier" != quick ]; then
        nextest --run-ignored all -- "${names[@]}"
        return
    elif [ -n "$no_containers" ]; then
        options=()
        skip "the tests that need root, because $no_containers"
    fi
    "${CARGO_TEST[@]}" --quiet --tests -- "${options[@]}" "${names[@]}" 2>&1 | summarize || return
    [ "$(count_passed)" -gt 0 ] || ! echo "no test that can run here has one of these in its name: ${names[*]}"
}

# The tests that need root, except those of the steps `containers` and `cluster`.
step_system() {
    local earlier
    earlier="kind(lib) | binary(/^(runtime|containers|load)$/) | test(/^($(main_mechanisms | paste -sd '|'))$/)"
    nextest --run-ignored only --filterset "not ($earlier)"
}

step_vm() {
    # Forking ten thousand times takes another minute there.
    local selection=(quick --skip ten_thousand) code=0
    [ "$tier" != all ] || selection=()
    tests/vm "${selection[@]}" || code=$?
    [ "$code" -eq 3 ] || return "$code"
    skip "the step vm, because this host cannot get Debian's kernel package or QEMU"
}

step_upgrade() {
    wait "$release_builds"
    releases | xargs -n 1 tests/upgrade
}

start_lints() {
    nice -n 19 tests/lint &> "$work/lints" < /dev/null &
    lints=$!
}

step_lints() {
    local code=0
    [ -n "${lints:-}" ] || start_lints
    wait "$lints" || code=$?
    cat "$work/lints"
    return "$code"
}

# The archives without openat2, as on macOS.
step_portable() {
    local options=()
    [ -n "$no_containers" ] || options=(--include-ignored)
    cargo test --locked --quiet --package roster-archive --lib --features portable -- "${options[@]}"
}

step_macos() (
    use_target macos-arm64
    "$cargo" check --locked --quiet --profile quick --target "$triple" --package rctl
)

step_nft() { tests/nft; }
step_systemd() { tests/system; }
step_setup() { tests/setup; }
step_release() { tests/release; }
step_fuzz() { tests/fuzz/run; }
