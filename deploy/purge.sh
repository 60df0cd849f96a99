# shellcheck shell=sh
# What a purge deletes. Sourced by deploy/install and deploy/quickstart; deploy/deb copies it into the package's postrm,
# which runs after the package's files are gone.

# purge_data ROOT: deletes the daemons' data from the default directories below ROOT, and prints what is left.
# It deletes by name, so volumes and all files that Roster did not create stay, wherever they are.
purge_data() {
    purged=$1/var/lib/roster purge_status=0
    # The same names as DATA in agent/src/clean.rs.
    for entry in images builds containers disks kept logs base trash ledger identity; do
        delete_unless_mounted "$purged/agent/$entry" || purge_status=1
    done
    delete_unless_mounted "$purged/controller" || purge_status=1
    delete_unless_mounted "$1/run/roster" || purge_status=1
    for entry in "$purged/agent/volumes" "$purged/agent" "$purged"; do
        # Fails for a directory that has content or is a mount point. Its content is listed below.
        rmdir "$entry" 2> /dev/null || true
    done
    for entry in "$purged"/agent/* "$purged"/*; do
        case $entry in
            "$purged/agent") ;;
            "$purged/agent/volumes") echo "Kept: $entry, which has the data of volumes" ;;
            *) [ ! -e "$entry" ] || echo "Kept: $entry" ;;
        esac
    done
    return "$purge_status"
}

# `rm --one-file-system` alone would empty a bind mount from the same file system.
delete_unless_mounted() {
    [ -e "$1" ] || return 0
    # Mount points are listed with symbolic links resolved. A link that is the last component is deleted, not followed.
    resolved=$(realpath "${1%/*}")/${1##*/}
    if findmnt --list --noheadings --output TARGET | sed 's,$,/,' | grep -qF -- "$resolved/"; then
        echo "Not deleted: $1, because a file system is mounted there or below it"
    else
        rm -rf --one-file-system "$1"
    fi
}
