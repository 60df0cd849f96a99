# shellcheck shell=bash disable=SC2034
# The platforms of a release, and the toolchains that build for them. Sourced after common.sh, in the checkout.

declare -A TRIPLES=(
    [linux-amd64]=x86_64-unknown-linux-gnu
    [linux-arm64]=aarch64-unknown-linux-gnu
    [macos-amd64]=x86_64-apple-darwin
    [macos-arm64]=aarch64-apple-darwin
)
ZIG_PACKAGES=(cargo-zigbuild==0.24.1 ziglang==0.17.1)
# The oldest macOS that rctl runs on. zig's own default is much newer.
MACOS_FLOOR=12.0

# use_target TARGET: installs what is missing, and sets up the environment, so call it in a subshell. Sets $triple, and
# $cargo to the command whose `build` and `check` work for the target.
use_target() {
    triple=${TRIPLES[$1]} cargo=cargo
    find_rust
    need_compiler
    case $1 in
        "linux-$(dpkg --print-architecture)") install_missing ;;
        linux-*) use_cross_gcc "${1#linux-}" ;;
        macos-*) use_zig ;;
    esac
    use_standard_library
}

# Debian's gcc, because zig cannot link the static programs. The emulator runs the new programs for their manual pages.
use_cross_gcc() {
    local cpu=${triple%%-*} name=${triple//-/_}
    need "$cpu-linux-gnu-gcc" "gcc-${cpu/_/-}-linux-gnu"
    [ -e "/usr/$cpu-linux-gnu/lib/libc.a" ] || missing+=("libc6-dev-$1-cross")
    need "qemu-$cpu-static" qemu-user-static
    install_missing
    export "CARGO_TARGET_${name^^}_LINKER=$cpu-linux-gnu-gcc" "CC_$name=$cpu-linux-gnu-gcc"
    export ROSTER_EMULATOR=qemu-$cpu-static QEMU_LD_PREFIX=/usr/$cpu-linux-gnu STRIP=$cpu-linux-gnu-strip
}

# zig compiles and links for macOS without Apple's SDK.
use_zig() {
    local directory=$PWD/target/tools/zig
    python3 -c 'import ensurepip' 2> /dev/null || missing+=(python3-venv)
    install_missing
    if [ ! -x "$directory/bin/cargo-zigbuild" ]; then
        echo "Installing zig into target/tools"
        python3 -m venv "$directory" || die "cannot create a Python environment in $directory"
        "$directory/bin/pip" install --quiet "${ZIG_PACKAGES[@]}" || die "pip cannot install ${ZIG_PACKAGES[*]}"
    fi
    PATH=$directory/bin:$PATH cargo=cargo-zigbuild
    export MACOSX_DEPLOYMENT_TARGET=$MACOS_FLOOR
}

use_standard_library() {
    [ ! -d "$(rustc --print target-libdir --target "$triple")" ] || return 0
    cargo=rustup cargo_as_caller target add "$triple" \
        || die "Rust's standard library for $triple is missing: install it, or use a Rust from rustup"
}

# needed_macos FILE: prints the oldest macOS that a 64-bit Mach-O program declares, and fails for other files.
needed_macos() {
    local magic=$((0xfeedfacf)) build_version=$((0x32)) offset=32 found count command size version
    read -r found _ _ _ count < <(od -An -tu4 -w20 -N20 "$1")
    [ "$found" = "$magic" ] || return 1
    while ((count-- > 0)) && read -r command size _ version < <(od -An -tu4 -j "$offset" -N16 "$1"); do
        if [ "$command" = "$build_version" ]; then
            echo "$((version >> 16)).$((version >> 8 & 255))"
            return
        fi
        offset=$((offset + size))
    done
    return 1
}
