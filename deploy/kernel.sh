# shellcheck shell=sh
# The check of the kernel, for everything that installs the agent. deploy/deb copies it into the package's
# preinst, and rctl sends it with its SSH scripts.

# kernel_problem: prints why the running kernel cannot run containers, or nothing.
kernel_problem() {
    # The agent needs mount_setattr(2).
    set -- 5.12 "$(uname -r)"
    if [ -e /proc/self/uid_map ] && ! grep -qE '^ *0 +0 +4294967295$' /proc/self/uid_map; then
        echo "this host is an unprivileged container, such as LXC, whose user namespace does not let Roster unpack" \
            "images or set up container networks: use a virtual machine"
    elif [ "$(printf '%s\n' "$@" | sort -V | sed -n 1p)" != "$1" ]; then
        echo "Roster needs Linux $1 or newer, and this host runs $2: install a newer kernel, and reboot"
    fi
}
