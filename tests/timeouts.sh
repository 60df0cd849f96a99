# shellcheck shell=bash disable=SC2154
# Ends a test or a whole run that takes too long. tests/run sources this file, and sets $work, $deadline and
# $test_timeout. The tests that nextest runs have their timeout in .config/nextest.toml.

# A Rust test program names a test once it has run for this many seconds.
SLOW_TEST_NOTICE=60

# Prints the descendants of a process. Not with pgrep, which a run without root may lack.
descendants() {
    grep --no-messages '^PPid:' /proc/[0-9]*/status | awk -F '[/:\t]+' -v root="$1" '
        function print_children(parent,    pid) {
            for (pid in parents) if (parents[pid] == parent) { print pid; print_children(pid) }
        }
        { parents[$3] = $NF }
        END { print_children(root) }'
}

# kill_all PID...: spares the shell that calls it.
kill_all() {
    local pid
    for pid in "$@"; do
        # Some have exited meanwhile, such as those that listed the processes.
        [ "$pid" = "$BASHPID" ] || kill -KILL "$pid" 2> /dev/null || true
    done
}

kill_descendants() {
    local pids
    mapfile -t pids < <(descendants "$1")
    kill_all "${pids[@]}"
}

# with_test_timeout COMMAND...: runs a command that prints the output of Rust test programs, and lets the watchdog end
# it if one test takes too long. The output goes through a file, because the daemons of a killed test would keep a pipe
# open.
with_test_timeout() {
    local log code=0
    log=$(mktemp -p "$work/watched") || return
    (
        pid=$BASHPID
        echo "$pid" > "$log.pid"
        tail --follow --lines=+1 --sleep-interval=0.1 --pid="$pid" "$log" &
        exec "$@" &>> "$log"
    ) || code=$?
    rm "$log.pid"
    return "$code"
}

# slow_tests LOG: the tests that their program has named as slow, and that have not ended.
slow_tests() {
    awk '/^running [0-9]+ tests/ { split("", slow) }
        /^test .* has been running for over / { slow[$2] }
        /^test .* \.\.\. / { delete slow[$2] }
        END { for (test in slow) print test }' "$1"
}

# Prints the step, and the tests, test programs and scripts that are running.
print_running() {
    local file
    echo "the step $(cat "$work/step")"
    for file in "$work"/running/*; do
        # A command that was killed leaves its file.
        [ ! -d "/proc/${file##*/}" ] || cat "$file"
    done
    for file in "$work"/watched/*.pid; do
        [ ! -e "$file" ] || slow_tests "${file%.pid}"
    done
}

# Runs in the background. It describes each timeout in $work/timeouts, and sends SIGUSR1 to tests/run at the deadline.
watchdog() {
    local file test pid pids
    local -A noticed
    while sleep 1 && [ -d "/proc/$$" ]; do
        if [ -n "$deadline" ] && [ "$SECONDS" -ge "$deadline" ]; then
            print_running | sed "s/^/still running at the deadline of $deadline s: /" >> "$work/timeouts"
            # The shell runs its trap once the command that it waits for has ended. The processes are listed first, so
            # that those of the trap are not among them.
            mapfile -t pids < <(descendants $$)
            kill -USR1 $$
            kill_all "${pids[@]}"
            return
        fi
        for file in "$work"/watched/*.pid; do
            read -r pid 2> /dev/null < "$file" || continue
            for test in $(slow_tests "${file%.pid}"); do
                : "${noticed[$file $test]:=$SECONDS}"
                [ $((SECONDS - ${noticed[$file $test]} + SLOW_TEST_NOTICE)) -ge "$test_timeout" ] || continue
                echo "the test $test was ended after $test_timeout s, with the rest of its step" >> "$work/timeouts"
                mapfile -t pids < <(descendants "$pid")
                kill_all "$pid" "${pids[@]}"
                break
            done
        done
    done
}
