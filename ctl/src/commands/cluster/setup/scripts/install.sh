# shellcheck shell=sh disable=SC2154
# Installs the uploaded $package, and restarts the daemons that still run the former one.
take_lock
export DEBIAN_FRONTEND=noninteractive
# Writing to a connection that has closed would kill dpkg halfway.
log=$(mktemp)
trap 'rm -f "$log" "$package"' EXIT
trap '' HUP PIPE

apt_get() { apt-get -y -q -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confold "$@" > "$log" 2>&1 9>&-; }
install_package() { apt_get install --reinstall --allow-downgrades "$package"; }

# A new host may have no package lists yet, and one that lost power may have an installation to complete.
install_package || {
    dpkg --configure --pending --force-confold > "$log" 2>&1 || true
    apt_get update || true
    install_package
} || {
    tail -n 15 "$log" >&2
    exit 1
}

# A policy-rc.d can keep the package from restarting them.
outdated_units | xargs -r systemctl restart
