# What deploy/up, deploy/down and deploy/test share. Sourced, not run.

here=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
readonly here
source "$here/deploy/lib/compile.sh"

say() { printf '\n== %s\n' "$*"; }

die() {
    printf '%s: %s\n' "$(basename "$0")" "$*" >&2
    exit 1
}

need_root() {
    [ "$(id -u)" = 0 ] || die "this needs root: type 'sudo $0 $*'"
}

used_gib() { du --summarize --block-size=1G "$1" | cut -f1; }

# Installs those of the named Debian packages that are missing. Starts no service of theirs.
install_packages() {
    local missing=() package
    for package in "$@"; do
        dpkg-query --show --showformat='${db:Status-Status}' "$package" 2>/dev/null | grep -qx installed || missing+=("$package")
    done
    [ ${#missing[@]} -gt 0 ] || return 0
    command -v apt-get >/dev/null || die "install with your distribution's package manager what brings: ${missing[*]}"
    say "Installing ${missing[*]}"
    apt-get update -qq || true
    DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null ||
        die "apt-get could not install: ${missing[*]}"
}

# Programs that are there in whatever way need no package.
install_programs() {
    local pair packages=()
    for pair in "$@"; do
        command -v "${pair%%:*}" >/dev/null || packages+=("${pair#*:}")
    done
    [ ${#packages[@]} -eq 0 ] || install_packages "${packages[@]}"
}

# What building Keelson takes, and running it.
install_basics() {
    install_programs containerd:containerd runc:runc nft:nftables mkfs.xfs:xfsprogs cc:gcc make:make
    # Linking needs the C library's headers beside the compiler.
    [ -e /usr/include/stdio.h ] || install_packages libc6-dev
    find_rust
}

# Finds cargo, also when sudo dropped its place from the PATH, or installs a toolchain where there is none.
find_rust() {
    local home
    for home in "${CARGO_HOME:-}" "$HOME/.cargo" ${SUDO_USER:+"$(getent passwd "$SUDO_USER" | cut -d: -f6)/.cargo"}; do
        if [ -n "$home" ] && [ -x "$home/bin/cargo" ]; then
            export PATH="$home/bin:$PATH"
            break
        fi
    done
    if ! command -v cargo >/dev/null; then
        say "Installing a Rust toolchain (rustup, into $HOME/.cargo)"
        install_programs curl:curl
        curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal --component clippy --component rustfmt ||
            die "no Rust toolchain could be installed: install Rust $(minimum_rust) or newer from https://rustup.rs and type the command again"
        export PATH="$HOME/.cargo/bin:$PATH"
    fi
    local version
    version=$(rustc --version | cut -d' ' -f2)
    printf '%s\n%s\n' "$(minimum_rust)" "$version" | sort -CV || die "Rust $version is too old: this needs $(minimum_rust) or newer ('rustup update')"
}

# Finds Node.js with npm, which only the tests need, or installs them from conda-forge. Debian's are too old.
find_node() {
    local minimum prefix=${CARGO_TARGET_DIR:-$here/target}/tools/node
    minimum=$(sed -n 's/.*"node": ">=\([0-9]*\)".*/\1/p' "$here/tests/ui/package.json")
    prefix=$(realpath -m "$prefix-$minimum")
    export PATH="$prefix/bin:$PATH"
    command -v npm >/dev/null && [ "$(node --print 'parseInt(process.versions.node)')" -ge "$minimum" ] && return
    command -v micromamba >/dev/null || die "install Node.js $minimum or newer from https://nodejs.org and type the command again"
    say "Installing Node.js $minimum (from conda-forge, into $prefix)"
    micromamba create --yes --quiet --root-prefix "$prefix-packages" --prefix "$prefix" --override-channels --channel conda-forge "nodejs=$minimum"
    hash -r
}

# What a cluster runs, as cargo is told to build it.
readonly components=(--bin={apiserver,raftstore,controllers,scheduler,nodeagent,nodeproxy,gateway,cni-bridge,keelson})

# All packages are chosen always, whichever programs are wanted: the features that they have together are in what they share.
build() { cargo build --locked --manifest-path "$here/Cargo.toml" --workspace --no-default-features "$@"; }

# Builds programs for people who build from source.
build_release() { build --release "$@"; }

# Builds programs as packages hold them: each optimized as a whole, and by how it is used if deploy/train has found that out.
build_dist() {
    local counts=${CARGO_TARGET_DIR:-$here/target}/dist.profdata options=()
    if [ -f "$counts" ]; then
        # A function that has changed since is compiled without it.
        options=(--config "build.rustflags=['-Cprofile-use=$counts', '-Cllvm-args=-no-pgo-warn-mismatch']")
    fi
    build --profile dist "${options[@]}" "$@"
}

minimum_rust() { sed -n 's/^rust-version = "\(.*\)"/\1/p' "$here/Cargo.toml"; }

# The newest version of the C library that the programs in a directory ask for. Packed relocations came with 2.36.
libc_version() {
    readelf --wide --version-info "$1"/{apiserver,raftstore,nodeagent,keelson} | sed 's/GLIBC_ABI_DT_RELR/GLIBC_2.36/' |
        grep -o 'GLIBC_[0-9.]*' | sed 's/GLIBC_//' | sort -uV | tail -n 1
}
