# shellcheck shell=sh
# What a purge deletes. Sourced by deploy/install and deploy/quickstart; deploy/deb copies it into the package's postrm,
# which runs after the package's files are gone.

# purge_data ROOT: deletes the daemons' data from the default directories below ROOT, and prints what is left.
# It deletes by name, so volumes stay, and so does whatever users keep beside the daemons' directories.
purge_data() {
    purged=$1/var/lib/roster purge_status=0
    # The same names as DATA in agent/src/clean.rs.
    for entry in images builds containers plain disks kept spare logs history base trash ledger identity sources; do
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

# `rm --one-file-system` alone would empty a bind mount from the same file system. A symbolic link stays too, because it
# is the only hint of where the data was moved.
delete_unless_mounted() {
    [ -e "$1" ] && [ ! -L "$1" ] || return 0
    if ! mount_points=$(sed 's,^\([^ ]* \)\{4\}\([^ ]*\).*, \2/,' /proc/self/mountinfo); then
        echo "Not deleted: $1, because the list of mounted file systems cannot be read"
        return
    fi
    # The kernel lists them with links resolved, and with these characters escaped.
    escaped=$(realpath "$1" | sed 's/\\/\\134/g; s/ /\\040/g; s/\t/\\011/g')
    case $mount_points in
        *" $escaped/"*) echo "Not deleted: $1, because a file system is mounted there or below it" ;;
        *) rm -rf --one-file-system "$1" ;;
    esac
}
