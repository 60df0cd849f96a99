# shellcheck shell=sh disable=SC2154
# Precedes every script that rctl runs on a host. rctl sets the script's inputs as variables, and reads its results from
# lines of the form KEY=VALUE.
set -eu
export LC_ALL=C PATH=/usr/sbin:/usr/bin:/sbin:/bin

# setting NAME: prints a setting of the daemons, or nothing.
setting() (
    unset "$1"
    load_settings /etc/roster/roster.env
    printenv "$1" || true
)

# rctl for this host's daemons, whatever context root has selected.
local_rctl() {
    socket=$(setting ROSTER_CONTROLLER_SOCKET)
    rctl --endpoint "unix://${socket:-/run/roster/controller.sock}" "$@"
}

# The units whose program has been replaced since they started.
outdated_units() {
    for unit in roster-controller roster-agent; do
        case $(readlink "/proc/$(systemctl show --value --property=MainPID "$unit")/exe") in
            *' (deleted)') echo "$unit" ;;
        esac
    done
}

# A script that changes the host continues when rctl is interrupted, and the next survey waits for it.
take_lock() {
    exec 9> "$lock"
    flock 9
}

has_services() { [ -n "$(local_rctl --request-timeout 1s services --quiet 2> /dev/null)" ]; }
