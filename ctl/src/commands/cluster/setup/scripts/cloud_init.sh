# shellcheck shell=sh
# Waits for cloud-init, which may still rename the host or install packages. Its own errors are the user's matter.
status=0
timeout 600 cloud-init status --wait > /dev/null 2>&1 || status=$?
[ "$status" -ne 124 ] || echo unfinished=yes
