#!/bin/sh
# Stands in for systemctl on a lab's host, with the verbs that an upgrade uses.
set -eu

case $* in
    'show --value --property=MainPID '*)
        # The kernel keeps 15 characters of a program's name.
        pgrep --oldest --ns $$ --nslist net --exact "$(printf %.15s "$4")" || echo 0
        ;;
    'restart '*)
        # The test restarts the daemons, outside this mount namespace, and then removes the request.
        shift
        echo "$*" > "$HOST_DIRECTORY/restart.new"
        mv "$HOST_DIRECTORY/restart.new" "$HOST_DIRECTORY/restart"
        for _ in $(seq 600); do
            [ -e "$HOST_DIRECTORY/restart" ] || exit 0
            sleep 0.1
        done
        echo "$* did not restart" >&2
        exit 1
        ;;
    '--quiet is-active '*) exit 3 ;;
    daemon-reload) ;;
    *)
        echo "the stand-in for systemctl does not support: $*" >&2
        exit 1
        ;;
esac
