# shellcheck shell=sh
# The check of the kernel's version, for everything that installs the agent. deploy/deb copies it into the package's
# preinst, and rctl sends it with its SSH scripts.

# kernel_problem: prints why the running kernel cannot run containers, or nothing.
kernel_problem() {
    # The agent needs mount_setattr(2).
    set -- 5.12 "$(uname -r)"
    [ "$(printf '%s\n' "$@" | sort -V | sed -n 1p)" = "$1" ] \
        || echo "Roster needs Linux $1 or newer, and this host runs $2: install a newer kernel, and reboot"
}
