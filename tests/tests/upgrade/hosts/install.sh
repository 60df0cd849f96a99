#!/bin/sh
# Stands in for a tarball's deploy/install: replaces the programs of the lab's host in $HOST_DIRECTORY with those in
# $PROGRAMS. As after a real installation, the running daemons then have a deleted program, which makes rctl restart them.
set -eu

for program in "$PROGRAMS"/rctl "$PROGRAMS"/roster-*; do
    [ -x "$program" ] || continue
    installed=$HOST_DIRECTORY/usr/local/bin/${program##*/}
    rm -f "$installed"
    # A hard link saves copying hundreds of megabytes, but needs one file system.
    ln "$program" "$installed" 2> /dev/null || cp "$program" "$installed"
done
share=$HOST_DIRECTORY/usr/local/share/roster
"$PROGRAMS/rctl" --version | cut -d' ' -f2 > "$share/VERSION"
touch "$share/uninstall"
