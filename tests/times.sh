# shellcheck shell=bash disable=SC2154
# Measures where the time of tests/run goes. That script sources this file, and sets $work.

# The seconds for which the host's CPUs have been busy. Unlike `times`, this includes daemons that nothing waits for.
host_cpu_seconds() {
    awk -v ticks="$(getconf CLK_TCK)" '$1 == "cpu" { printf "%d\n", ($2 + $3 + $4 + $7 + $8) / ticks }' /proc/stat
}

# Copies the output of `cargo test`, and records the wall time of each test. Stable Rust prints no times. But a test
# program starts its tests in the order of their names: one on each thread, and then another whenever one has ended.
record_test_times() {
    local line starts=() ends=() thread
    while IFS= read -r line || [ -n "$line" ]; do
        printf '%s\n' "$line"
        case $line in
            # Cargo starts another test program.
            *Running*" ("*/out/*")")
                write_test_times
                starts=() ends=()
                for ((thread = 0; thread < TEST_THREADS; thread++)); do starts+=("$SECONDS"); done ;;
            # The result of a program that a test has started.
            "test "*subprocess_*" ... ok") ;;
            "test "*" ... "*)
                line=${line#test }
                starts+=("$SECONDS") ends+=("${line%% *} $SECONDS") ;;
        esac
    done
    write_test_times
}

# For record_test_times, whose arrays it reads.
write_test_times() {
    local name end index=0
    [ ${#ends[@]} -gt 0 ] || return 0
    printf '%s\n' "${ends[@]}" | LC_ALL=C sort | while read -r name end; do
        echo "$((end - starts[index++])) - $name"
    done >> "$work/tests"
}

# print_top COLUMN COUNT FILE...: the lines with the highest wall time (column 1) or CPU time (column 2).
print_top() {
    sort --reverse --numeric-sort --key "$1,$1" "${@:3}" | awk -v count="$2" 'NR <= count'
}

format_times() {
    awk -v title="$1" 'BEGIN { printf "\n%6s %6s  %s\n", "wall/s", "CPU/s", title }
        { wall = $1; cpu = $2; sub(/^[^ ]+ [^ ]+ /, ""); printf "%6s %6s  %s\n", wall, cpu, $0 }'
}

# Prints the slowest tests and all steps, and keeps the complete lists in target/test-times.
report_times() {
    local count=20
    [ "$tier" != quick ] || count=5
    if [ -s "$work/tests" ] || [ -s "$work/commands" ]; then
        print_top 2 "$count" "$work/commands" | format_times "The most CPU time: tests, test programs and scripts"
        # Only the name of a single test has a module.
        { grep :: "$work/commands"; cat "$work/tests"; } | print_top 1 "$count" | format_times "The slowest tests"
    fi
    format_times "Steps, with the CPU time of the whole host, which includes work in the background" < "$work/steps"
    mkdir -p target/test-times && cp "$work"/{steps,commands,tests} target/test-times
    printf '\n'
}
