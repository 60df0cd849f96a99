#!/bin/sh
# Stands in for ssh: runs the command in the network namespace of a lab's host, with that host's own system directories.
# $LAB_DIRECTORY has a directory for each host.
set -eu

while [ "$1" != -- ]; do
    # There is neither a configuration to print nor a shared connection to close.
    case $1 in -G | -O) exit 0 ;; esac
    shift
done
name=${2#*@} command=$3
export HOST_DIRECTORY="$LAB_DIRECTORY/$name"

fail() {
    echo "ssh: connect to host $name port 22: $1" >&2
    exit 255
}
[ -e "$HOST_DIRECTORY/netns" ] || fail 'No route to host'
[ ! -e "$HOST_DIRECTORY/refuses-ssh" ] || fail 'Connection refused'

# The variables are for the shell in the new namespaces.
# shellcheck disable=SC2016
exec nsenter --net="$HOST_DIRECTORY/netns" unshare --mount --propagation private sh -ec '
    for path in /etc /usr/sbin; do
        mount -t overlay -o "lowerdir=$HOST_DIRECTORY$path:$path" overlay "$path"
    done
    for path in /run /usr/local /var/cache; do
        mount --bind "$HOST_DIRECTORY$path" "$path"
    done
    exec sh -c "$0"' "$command"
