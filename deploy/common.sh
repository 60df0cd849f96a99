# shellcheck shell=bash
# What the scripts here and tests/run share: finding Rust, building, and installing what is missing. Sourced; the caller
# has `die` and stands in the checkout.

# shellcheck disable=SC2034
PROGRAMS=(roster-controller roster-agent roster-shim roster-probe rctl roster-load)

CHECKOUT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

workspace_version() { sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' "$1"; }

# is_at_least VERSION MINIMUM
is_at_least() { [ "$(printf '%s\n' "$1" "$2" | sort -V | sed -n 1p)" = "$2" ]; }

# Debian's name for the CPU that a program is for.
elf_architecture() {
    case $(LC_ALL=C readelf --file-header "$1") in
        *X86-64*) echo amd64 ;;
        *AArch64*) echo arm64 ;;
        *) dpkg --print-architecture ;;
    esac
}

# The oldest glibc with which all of the programs start, or nothing if they are static.
needed_glibc() {
    LC_ALL=C readelf --version-info "$@" | sed -n 's/.*Name: GLIBC_\([0-9.]*\) .*/\1/p' | sort -V | tail -n 1
}

# The one who called sudo, unless that was root.
caller() { [ "$(id -u)" -eq 0 ] && [ "${SUDO_USER:-root}" != root ] && printf '%s' "$SUDO_USER"; }

home_of() { getent passwd "$1" | cut -d: -f6; }

# Prints nothing if cargo is missing, or is rustup's and has no toolchain.
cargo_version() { cargo --version 2> /dev/null | sed -n 's/^cargo \([0-9.]*\).*/\1/p' || true; }

# Uses the caller's rustup installation unless the cargo in PATH is recent enough. sudo's PATH lacks ~/.cargo/bin, but
# may have the distribution's cargo.
find_rust() {
    local minimum user home version
    minimum=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$CHECKOUT/Cargo.toml")
    ! is_at_least "$(cargo_version)" "$minimum" || return 0
    user=$(caller || id -un) home=$(home_of "$user")
    export PATH=${CARGO_HOME:-$home/.cargo}/bin:$PATH
    [ ! -d "$home/.rustup" ] || export RUSTUP_HOME=${RUSTUP_HOME:-$home/.rustup}
    command -v cargo > /dev/null \
        || die "cargo is missing, also in ~/.cargo/bin of $user: install Rust (https://rustup.rs), then run this again"
    version=$(cargo_version)
    [ -n "$version" ] || die "$(command -v cargo) does not work: $(cargo --version 2>&1)"
    is_at_least "$version" "$minimum" || die "the build needs Rust $minimum or newer, but $(command -v cargo) is $version:" \
        "as $user, run \`rustup update\` or install Rust from https://rustup.rs"
}

# Files that root made in a directory of the caller's would be in the way of their next build.
give_back() {
    local user
    user=$(caller) || return 0
    [ ! -e "$1" ] || [ -z "$(find "$1" -user root -print -quit)" ] || chown -R "$user": "$1"
}

# cargo, or the wrapper in $cargo, with these words, as the caller where the checkout is theirs.
cargo_as_caller() {
    local user
    find_rust
    if user=$(caller) && [ "$(stat -c %U .)" = "$user" ]; then
        give_back target
        runuser -u "$user" -- env HOME="$(home_of "$user")" "${cargo:-cargo}" "$@"
    else
        "${cargo:-cargo}" "$@"
    fi
}

# MiB that new processes can use, with swap, and within the limit of a container that this runs in.
available_memory() {
    local limit
    limit=$(cat /sys/fs/cgroup/memory.max 2> /dev/null) || limit=max
    awk -v limit="$limit" '/^(MemAvailable|SwapFree):/ { free += $2 * 1024 }
        END { printf "%d\n", (limit != "max" && limit < free ? limit : free) / 1048576 }' /proc/meminfo
}

# limit_jobs PROFILE: runs no more compilers at once than fit into memory, unless the user has chosen a number.
limit_jobs() {
    local needed=1400 available jobs
    [ "$1" != release ] || needed=2400
    [ "$1" != release ] || [ -z "${ROSTER_EMULATOR:-}" ] || needed=3300
    [ -z "${CARGO_BUILD_JOBS:-}" ] && [ -r /proc/meminfo ] || return 0
    available=$(available_memory) jobs=$((available / needed))
    if [ "$jobs" -eq 0 ]; then
        # After a complete build there is usually nothing to compile.
        [ -e "target/${triple:+$triple/}$1/rctl" ] || die "the build needs $needed MiB of memory, but $available MiB are available:" \
            "build on another machine (docs/setup.md), add swap, or try anyway with CARGO_BUILD_JOBS=1"
        jobs=1
    fi
    [ "$jobs" -ge "$(nproc)" ] || export CARGO_BUILD_JOBS=$jobs
}

# check_debug_build MEBIBYTES: fails unless the host has Rust, memory and that much disk space. What is already built
# counts towards the space.
check_debug_build() {
    local needed=$1 directory=. available
    find_rust
    limit_jobs debug
    [ ! -d target ] || directory=target
    available=$(df -Pm "$directory/" | awk 'NR == 2 { print $4 }')
    [ "$available" -lt "$needed" ] || return 0
    [ ! -d target/debug ] || needed=$((needed - $(du -sm target/debug/ | cut -f 1)))
    [ "$available" -ge "$needed" ] || die "the build needs $needed MiB of disk space in $PWD/target, but $available MiB are" \
        "available: free some space, or move the checkout to a larger disk"
}

# cargo build with these words. On a terminal, one line shows the progress instead of a line for each crate; elsewhere
# only warnings and errors are printed.
build_with_progress() {
    local line count=0 began=$SECONDS
    [[ ! $* =~ --profile\ ([^ ]+) ]] || limit_jobs "${BASH_REMATCH[1]}"
    CARGO_TERM_COLOR=never cargo_as_caller build "$@" 2>&1 | {
        while IFS= read -r line; do
            [ ! -t 2 ] || printf '\r\033[K' >&2
            if [[ $line =~ ^\ +(Compiling|Download(ing|ed)|Updating|Finished)\ ([^ ]*) ]]; then
                [ "${BASH_REMATCH[1]}" != Compiling ] || count=$((count + 1))
                [ ! -t 2 ] || printf '  %d s, %d crates: %s %s' $((SECONDS - began)) "$count" "${BASH_REMATCH[1],}" "${BASH_REMATCH[3]}" >&2
            else
                printf '%s\n' "$line" >&2
            fi
        done
        [ ! -t 2 ] || printf '\r\033[K' >&2
    }
    return "${PIPESTATUS[0]}"
}

# Incremental compilation makes a first build slower. Where cargo has used it already, that build is reused.
choose_incremental() {
    compgen -G 'target/debug/incremental/*' > /dev/null || export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
}

# The features that the dev-dependencies enable in the workspace's own crates.
TEST_FEATURES=(roster-test-dependencies/tests roster-controller-core/test-support roster-controller-planner/test-support
    roster-controller-raft/test-support)

# build_like_tests PROGRAM...: builds them in target/debug, such that tests/run compiles none of it again.
build_like_tests() {
    check_debug_build 2500
    echo "Building (the first time: 6 to 12 minutes on two CPUs)"
    choose_incremental
    build_with_progress --locked --workspace "${TEST_FEATURES[@]/#/--features=}" "${@/#/--bin=}"
}

# need PROGRAM PACKAGE: remembers the package where the program is missing, for install_missing.
missing=()
need() { command -v "$1" > /dev/null || missing+=("$2"); }

# Without any the registry client does not start, not even for plain HTTP.
need_certificates() {
    local bundle
    for bundle in /etc/ssl/{certs/ca-certificates.crt,certs/ca-bundle.crt,ca-bundle.pem,cert.pem}; do
        [ ! -e "$bundle" ] || return 0
    done
    missing+=(ca-certificates)
}

# For the lab's clock offsets.
need_faketime() {
    local directory
    for directory in "/usr/lib/$(uname -m)-linux-gnu" /usr/lib64 /usr/lib; do
        [ ! -e "$directory/faketime/libfaketimeMT.so.1" ] || return 0
    done
    missing+=(libfaketime)
}

need_compiler() { command -v cc > /dev/null || missing+=(gcc libc6-dev); }

# The images of the example and the tests have no libraries. Not pipes: `grep -q` exits at its first match, and under
# pipefail the writer's SIGPIPE would count as no match.
has_static_busybox() {
    grep -qx httpd <<< "$(busybox --list 2> /dev/null)" && ! grep -q '=>' <<< "$(ldd "$(command -v busybox)" 2> /dev/null)"
}

# deploy/hello/build looks there too.
BUSYBOX_DIRECTORY=$CHECKOUT/target/tools/busybox

need_busybox() {
    has_static_busybox || PATH=$BUSYBOX_DIRECTORY:$PATH
    has_static_busybox || missing+=(busybox-static)
}

unpack_busybox() {
    echo "Unpacking busybox-static into $BUSYBOX_DIRECTORY"
    mkdir -p "$BUSYBOX_DIRECTORY" || die "cannot create $BUSYBOX_DIRECTORY"
    give_back "$CHECKOUT/target"
    unpack_package busybox-static "$BUSYBOX_DIRECTORY" --transform 's,.*/,,' --wildcards '*/bin/busybox' \
        || die "cannot download busybox-static: check apt's sources and proxy, or put a static busybox into $BUSYBOX_DIRECTORY"
}

QEMU_DIRECTORY=$CHECKOUT/target/tools/qemu
PATH=$PATH:$QEMU_DIRECTORY/wrappers

# simulate_install PACKAGE ACTION: the packages that installing it would add (Inst) or remove (Remv).
simulate_install() {
    apt-get install --simulate --no-install-recommends "$1" | awk -v action="$2" '$1 == action { print $2 }'
}

# Unpacks a qemu-system package and its missing dependencies. Wrappers tell its programs where those are.
unpack_qemu() {
    local package program wrapper
    echo "Unpacking $1 into $QEMU_DIRECTORY"
    mkdir -p "$QEMU_DIRECTORY/wrappers" || die "cannot create $QEMU_DIRECTORY"
    for package in $(simulate_install "$1" Inst); do
        unpack_package "$package" "$QEMU_DIRECTORY" || die "cannot download $package: check apt's sources and proxy"
    done
    for program in "$QEMU_DIRECTORY"/usr/bin/qemu-system-*; do
        wrapper=$QEMU_DIRECTORY/wrappers/${program##*/}
        install -m 755 "$CHECKOUT/deploy/unpacked-qemu" "$wrapper" || die "cannot create $wrapper"
    done
    give_back "$CHECKOUT/target"
}

# Without recommended packages, some of which are services. On Ubuntu, needrestart would restart running ones.
install_missing() {
    local package packages=() installable=()
    [ ${#missing[@]} -gt 0 ] || return 0
    command -v apt-get > /dev/null \
        || die "these packages are missing, and there is no apt-get to install them: ${missing[*]}"
    for package in "${missing[@]}"; do
        # Installing it would remove the package busybox, which the host's initramfs uses.
        if [ "$package" = busybox-static ] && command -v busybox > /dev/null; then
            unpack_busybox
        else
            packages+=("$package")
        fi
    done
    missing=()
    [ ${#packages[@]} -gt 0 ] || return 0
    [ "$(id -u)" -eq 0 ] || die "packages are missing: sudo apt-get install --no-install-recommends ${packages[*]}"
    apt-get update -qq || true
    for package in "${packages[@]}"; do
        # A qemu-utils from backports conflicts with the distribution's own QEMU.
        if [[ $package = qemu-system-* ]] && [ -n "$(simulate_install "$package" Remv)" ]; then
            unpack_qemu "$package"
        else
            installable+=("$package")
        fi
    done
    [ ${#installable[@]} -gt 0 ] || return 0
    echo "Installing ${installable[*]}"
    DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 \
        apt-get install -y -qq --no-install-recommends --no-remove "${installable[@]}" > /dev/null \
        || die "apt-get could not install ${installable[*]}"
}

# unpack_package PACKAGE DIRECTORY [PATH...]: extracts a Debian package, or some of its paths, and runs none of its scripts.
unpack_package() (
    local download=(apt-get download -qq -o APT::Sandbox::User=root "$1")
    cd "$2" || exit
    # An old package list names files that no longer exist.
    "${download[@]}" 2> /dev/null || { apt-get update -qq && "${download[@]}"; } || exit
    dpkg-deb --fsys-tarfile "$1"_*.deb | tar -x "${@:3}" && rm "$1"_*.deb
)

# for_dependencies DIRECTORY COMMAND...: runs the command in a target directory's debug build, with the paths of the
# third-party crates.
for_dependencies() (
    cd "$1/debug" && find build -mindepth 1 -maxdepth 1 ! -name 'roster*' ! -name rctl -exec "${@:2}" {} +
)

# copy_dependencies DIRECTORY: fills a new target directory with the third-party crates that were built for the tests.
copy_dependencies() {
    mkdir -p "$1/debug"
    for_dependencies target cp -a --parents -t "$1/debug"
}

# container_problem DIRECTORY: prints why this process cannot run containers with their files in that directory, or
# nothing. The caller has sourced kernel.sh.
container_problem() {
    local error
    if [ "$(id -u)" -ne 0 ]; then
        echo "only root can create containers: use sudo"
    elif [ -n "$(kernel_problem)" ]; then
        kernel_problem
    elif ! error=$(unshare --mount --pid --net --uts --ipc --fork --mount-proc true 2>&1); then
        echo "root cannot create namespaces here ($error): use a virtual machine"
    elif [ ! -w /sys/fs/cgroup/cgroup.procs ] && [ ! -w /sys/fs/cgroup/pids/cgroup.procs ]; then
        echo "/sys/fs/cgroup is not mounted, or is read-only: mount it, or use a virtual machine"
    elif ! command -v mount > /dev/null; then
        echo "the program mount is missing: install the package mount or util-linux"
    elif ! can_mount_overlay "$1"; then
        echo "overlayfs does not work in $1: load its module, or mount ext4 or XFS there"
    fi
}

can_mount_overlay() (
    probe=$(mktemp -d -p "$1") && cd "$probe" || exit
    trap 'rm -rf "$probe"' EXIT
    mkdir lower upper work merged
    unshare --mount mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay merged 2> /dev/null
)
