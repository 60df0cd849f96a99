# shellcheck shell=bash disable=SC2154
# The steps of tests/run, which sources this file and sets $tier, $steps, $names, $work and $no_containers.

declare -A TIERS
TIERS[quick]="build unit containers cluster"
TIERS[ci]="tools ${TIERS[quick]} upgrade vm system lints rustdoc portable"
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
    if contains "$1" tools system lints rustdoc nft || [ "$tier" != quick ]; then printf 'tools '; fi
    if contains "$1" build unit simulation containers cluster named system vm upgrade nft; then printf 'build '; fi
    for step in $1; do contains "tools build" "$step" || printf '%s ' "$step"; done
}

# Prints why this host cannot run the step, or nothing.
obstacle() {
    if contains "tools build unit simulation named lints rustdoc portable macos" "$1"; then
        return
    elif [ -n "$no_containers" ]; then
        echo "$no_containers"
    elif contains "upgrade systemd setup" "$1" && ! has_released_commits; then
        echo "this clone lacks the released commits: run git fetch --unshallow"
    elif contains "vm systemd setup release" "$1" && [ "$(uname -m)" != x86_64 ]; then
        echo "its virtual machines need an x86-64 host"
    fi
}

has_released_commits() { cat tests/released/*/commit | xargs git rev-list --no-walk &> /dev/null; }

main_mechanisms() { grep '^[a-z]' tests/main-mechanisms; }

# Four threads even on two CPUs, because tests mostly wait.
TEST_THREADS=${RUST_TEST_THREADS:-4}
# Tests talk to servers in their own namespaces, and compare the messages of other programs.
TEST_ENVIRONMENT=(env --unset={http_proxy,https_proxy,all_proxy,HTTP_PROXY,HTTPS_PROXY,ALL_PROXY,LANGUAGE} LC_ALL=C.UTF-8
    "RUST_TEST_THREADS=$TEST_THREADS")
# Always the whole workspace: with one package, the workspace's own crates may have other features.
CARGO_TEST=(cargo test --locked --workspace --no-fail-fast)
# Tests with this prefix are programs that other tests start.
NO_SUBPROCESSES=(--skip subprocess_)

# Sets MEASURING_RUNNER to the variable with which cargo and nextest start test programs through tests/measure. Its path
# is relative, because they split the value at spaces.
use_measuring_runner() {
    MEASURING_RUNNER=CARGO_TARGET_$(rustc -vV | sed -n 's/^host: //p' | tr 'a-z.-' 'A-Z__')_RUNNER=tests/measure
}

nextest() { env "$MEASURING_RUNNER" cargo nextest run --locked --workspace --profile "${tier/quick/ci}" --status-level slow "$@"; }

# run_tests COMMAND...: runs `cargo test`, or a script that does, with a timeout for each test, and records the times.
run_tests() { with_test_timeout "${TEST_ENVIRONMENT[@]}" "$MEASURING_RUNNER" "$@" | record_test_times; }

# Omits the names of passed and ignored tests, and the results of programs in which no test ran.
summarize() {
    sed -uE '/^(test .* \.\.\. (ok|ignored.*)|running [0-9]+ tests?|test result: ok\. 0 passed.*|)$/d' | tee "$work/output"
}

declare -A background_pids

# start_in_background FUNCTION: for work that uses the CPU time that the next steps leave.
start_in_background() {
    "$1" &> "$work/$1" < /dev/null &
    background_pids[$1]=$!
}

# finish FUNCTION: waits for the function and prints its output, or runs it if it was not started.
finish() {
    local code=0
    [ -n "${background_pids[$1]:-}" ] || start_in_background "$1"
    wait "${background_pids[$1]}" || code=$?
    cat "$work/$1"
    return "$code"
}

will_run() { contains "${steps[*]}" "$1" && [ -z "$(obstacle "$1")" ]; }

step_tools() { (install_tools); }

step_build() {
    # The build leaves a CPU idle while it waits for a large crate.
    ! will_run upgrade || start_in_background build_releases
    [ "$tier" = quick ] || restore_dependencies target
    cargo test --locked --workspace --no-run 2>&1 | grep --line-buffered -v '^ *Executable ' || return
    [ "$tier" = quick ] || save_dependencies target
    ! will_run lints || start_in_background run_lints
}

step_unit() {
    local unprivileged=()
    # So that a test fails if it needs root and is not marked.
    [ -n "$no_containers" ] || unprivileged=(setpriv '--bounding-set=-sys_admin,-net_admin,-mknod,-chown' --inh-caps=-all)
    run_tests "${unprivileged[@]}" "${CARGO_TEST[@]}" --tests | summarize
}

# The step `unit` draws the same histories on every run.
step_simulation() {
    local settings=("PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-$((RANDOM << 15 | RANDOM))}" "PROPTEST_CASES=${PROPTEST_CASES:-5000}")
    echo "${settings[*]} repeats this step"
    "${TEST_ENVIRONMENT[@]}" "${settings[@]}" "${CARGO_TEST[@]}" --lib -- the_guarantees_hold roster_keeps_up 2>&1 | summarize
}

step_containers() {
    # This step and the next two mostly wait. The longer form of the VM's tests would outlast them.
    [ "$tier" != ci ] || ! will_run vm || start_in_background run_vm
    run_tests "${CARGO_TEST[@]}" --lib --test={runtime,containers,load} -- --ignored "${NO_SUBPROCESSES[@]}" | summarize
}

step_cluster() {
    local tests
    mapfile -t tests < <(main_mechanisms)
    run_tests "${CARGO_TEST[@]}" --test={node,cluster} -- --ignored --exact "${tests[@]}" | tee "$work/output" || return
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
    # Without a timeout, because this is how the soak test and others run for as long as their variables say.
    "${TEST_ENVIRONMENT[@]}" "${CARGO_TEST[@]}" --quiet --tests -- "${options[@]}" "${names[@]}" 2>&1 | summarize || return
    [ "$(count_passed)" -gt 0 ] || ! echo "no test that can run here has one of these in its name: ${names[*]}"
}

# The tests that need root, except those of the steps `containers` and `cluster`.
step_system() {
    local earlier
    earlier="kind(lib) | binary(/^(runtime|containers|load)$/) | test(/^($(main_mechanisms | paste -sd '|'))$/)"
    nextest --run-ignored only --filterset "not ($earlier | $(rotated_out_filter))"
}

step_vm() { if [ "$tier" = all ]; then run_vm; else finish run_vm; fi; }

run_vm() {
    # Forking ten thousand times takes another minute there.
    local selection=(quick --skip ten_thousand) code=0
    [ "$tier" != all ] || selection=()
    # The pipe makes this function wait until all output is written.
    with_test_timeout tests/measure tests/vm "${selection[@]}" | cat || code=$?
    [ "$code" -eq 3 ] || return "$code"
    skip "the step vm, because this host cannot get Debian's kernel package or QEMU"
}

# for_releases COMMAND...: runs a form of tests/upgrade for the latest release, and with --all also for 0.5.0.
for_releases() {
    local code=0
    "$@" || code=$?
    [ "$tier" != all ] || "$@" "$(cat tests/released/f296b78/commit)" || code=$?
    return "$code"
}

build_releases() { for_releases nice -n 19 tests/measure tests/upgrade --build; }

step_upgrade() { finish build_releases && for_releases run_tests tests/upgrade; }

run_lints() {
    [ "$tier" = quick ] || restore_dependencies target/lint
    nice -n 19 tests/measure tests/lint || return
    [ "$tier" = quick ] || save_dependencies target/lint
}

step_lints() { finish run_lints; }

step_rustdoc() { tests/lint --rustdoc; }

# The archives without openat2, as on macOS.
step_portable() {
    local options=()
    [ -n "$no_containers" ] || options=(--include-ignored)
    run_tests cargo test --locked --package roster-archive --lib --features portable -- "${options[@]}" | summarize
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
