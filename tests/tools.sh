# shellcheck shell=bash disable=SC2154
# Installs what the tests need. Sourced by tests/run, after deploy/common.sh. A package that would start or enable a
# service is never installed, but unpacked into target/tools.

TOOLS=$PWD/target/tools
export PATH=$BUSYBOX_DIRECTORY:$PATH:/usr/sbin:/sbin:$TOOLS/clients/bin:$TOOLS/debian/usr/bin:$TOOLS/debian/usr/sbin
export ANSIBLE_COLLECTIONS_PATH=$TOOLS/debian/usr/lib/python3/dist-packages

need_for_containers() {
    need nft nftables
    need ip iproute2
    need curl curl
    need pkill procps
    need ethtool ethtool
    need wg wireguard-tools
    need perl perl-base
    need_certificates
    need_busybox
}

# For the first tier. Without these packages, it runs the tests that need no containers.
install_basic_packages() {
    need_compiler
    install_missing
    [ -z "$no_containers" ] || return 0
    (need_for_containers && install_missing) || echo "Continuing with the tests that need no containers"
}

# Prints what the tests with containers lack on a host that allows containers, or nothing.
missing_for_containers() (
    local error
    need_for_containers
    if [ ${#missing[@]} -gt 0 ]; then
        echo "these packages, as Debian names them, are missing: ${missing[*]}"
    elif [ ! -e "$(cc -print-file-name=libc.a)" ]; then
        echo "the static C library is missing: install libc6-dev or glibc-static"
    elif ! error=$(unshare --net sh -ec 'nft add table probe; ip link add type veth; ip link add type bridge
        ip link add type vxlan id 1 dstport 1' 2>&1); then
        echo "the kernel lacks nftables, veth, bridges or VXLAN ($error)"
    fi
)

# unpack PACKAGE [DIRECTORY]: unpacks a Debian package, or one of its directories, unless that was done before.
unpack() {
    local tree=$TOOLS/debian
    [ ! -e "$tree/$1.done" ] || return 0
    echo "Unpacking $1 into target/tools"
    mkdir -p "$tree"
    unpack_package "$1" "$tree" "${@:2}" || die "cannot download and unpack the package $1"
    touch "$tree/$1.done"
}

unpack_docker() {
    local package
    for package in docker.io containerd runc tini; do unpack "$package"; done
    # Since Debian 13, the CLI has its own package.
    command -v docker > /dev/null || unpack docker-cli
}

install_debian_tools() {
    local name
    for name in skopeo strace git openssl shellcheck iptables chromium npm bzip2; do need "$name" "$name"; done
    need xz xz-utils
    need mkfs.btrfs btrfs-progs
    need mkfs.xfs xfsprogs
    need ssh-add openssh-client
    need readelf binutils
    need perf linux-perf
    need ansible-playbook ansible-core
    need_faketime
    need_python docker
    if [ "$tier" = all ]; then
        # The package of iperf3 starts its server only if it is told to.
        for name in restic wrk iperf3; do need "$name" "$name"; done
        need c++ g++
        need mpirun.openmpi openmpi-bin
        need_python distributed
        need_python pandas
    fi
    install_missing
    unpack_docker
    unpack docker-registry
    unpack prometheus
    unpack pebble
    unpack ansible ./usr/lib/python3/dist-packages/ansible_collections/community/docker
}

need_python() { [ -d "/usr/lib/python3/dist-packages/$1" ] || missing+=("python3-$1"); }

# Debian has no current build of these.
install_conda_tools() {
    local packages=(traefik=3.7 docker-compose=5.5 docker-buildx=0.34 actionlint=1.7 cargo-nextest=0.9)
    [ ! -e "$TOOLS/clients/bin/actionlint" ] || return 0
    command -v micromamba > /dev/null || die "micromamba is missing: install it, for ${packages[*]} from conda-forge"
    echo "Installing ${packages[*]} from conda-forge into target/tools"
    micromamba create -q -y -p "$TOOLS/clients" -c conda-forge "${packages[@]}" > /dev/null || die "cannot install them"
}

# For the tiers after the first.
install_tools() {
    local project
    install_conda_tools
    install_debian_tools
    for project in ctl/ui tests/dockerode; do
        [ ! "$project/node_modules" -nt "$project/package-lock.json" ] || continue
        echo "Installing test tools into $project/node_modules"
        npm --prefix "$project" ci --silent --ignore-scripts || die "npm cannot install them"
    done
}
