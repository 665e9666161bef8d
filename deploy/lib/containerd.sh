# Provides containerd 2 and a current runc for deploy/test, beside those of the machine. Sourced, not run.

# Succeeds if the containerd, its shim and the runc in a search path run, and are new enough.
has_containerd_2() {
    local containerd runc
    containerd=$(PATH=$1 containerd --version 2>/dev/null) && runc=$(PATH=$1 runc --version 2>/dev/null) || return
    PATH=$1 containerd-shim-runc-v2 -v >/dev/null 2>&1 || return
    is_new_enough "$(cut -d' ' -f3 <<<"$containerd")" "$(sed -n 's/^runc version //p' <<<"$runc")"
}

# Takes the versions of containerd and of runc.
is_new_enough() { printf '%s\n' 2 "${1#v}" | sort -CV && printf '%s\n' 1.2 "$2" | sort -CV; }

# Prints the address of the Debian mirror that the machine's apt uses, if it uses one.
# shellcheck disable=SC2016
debian_mirror() {
    local codename
    codename=$(. /etc/os-release && [ "$ID" = debian ] && echo "${VERSION_CODENAME:-}")
    {
        apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian'
        # A machine without package lists does not know the origins of its sources.
        [ -z "$codename" ] || apt-get indextargets --no-release-info --format '$(REPO_URI)' "Release: $codename"
    } 2>/dev/null | sed -n 1p
}

# Takes a mirror, a suite and an empty directory. Downloads the packages into it, if the suite's versions are new enough. apt
# checks them against Debian's keys, and keeps its lists and caches in that directory.
download_containerd_2() (
    cd "$3" && mkdir -p lists/partial cache && : >status || exit
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $1 $2 main" >sources.list
    # The machine's hooks would tell its other programs of these lists.
    cat >apt.conf <<END
Dir::Etc::SourceList "$PWD/sources.list";
Dir::Etc::SourceParts "/dev/null";
Dir::Etc::Preferences "/dev/null";
Dir::Etc::PreferencesParts "/dev/null";
Dir::State::Lists "$PWD/lists";
Dir::State::status "$PWD/status";
Dir::Cache "$PWD/cache";
Dir::Cache::pkgcache "pkgcache.bin";
APT::Default-Release "";
APT::Sandbox::User "root";
Acquire::Retries "3";
#clear APT::Architectures;
#clear APT::Update;
END
    version() { apt-cache -c apt.conf show --no-all-versions "$1" | sed -n 's/^Version: \([0-9]*:\)\?//p'; }
    apt-get -c apt.conf -qq update && is_new_enough "$(version containerd)" "$(version runc)" &&
        apt-get -c apt.conf -qq download containerd runc libc6 libseccomp2
)

# Unpacks the packages of the first directory into the second. A binary that needs newer libraries than the machine's is given
# those of its suite. A wrapper would not do, because runc runs itself again through /proc/self/exe.
unpack_containerd_2() {
    local package binary
    for package in "$1"/*.deb; do
        dpkg-deb --extract "$package" "$1/root" || return
    done
    mkdir -p "$2/bin" "$2/lib" && cp -a "$1"/root/usr/lib/*-linux-gnu/*.so.* "$2/lib" || return
    for binary in containerd containerd-shim-runc-v2 ctr runc; do
        cp "$(PATH=$1/root/usr/sbin:$1/root/usr/bin type -P $binary)" "$2/bin" || return
        "$2/bin/$binary" -v >/dev/null 2>&1 && continue
        (install_programs patchelf:patchelf) || return
        patchelf --set-interpreter "$2"/lib/ld-linux-*.so.* "$2/bin/$binary" || return
        patchelf --force-rpath --set-rpath "$2/lib" "$2/bin/$binary" || return
    done
}

# Puts the binaries into DIRECTORY/bin unless they are there. The suites go by their roles, since their versions move on.
fetch_containerd_2() {
    local mirror suite
    has_containerd_2 "$1/bin" && return
    mirror=$(debian_mirror) && [ -n "$mirror" ] || return
    for suite in testing unstable stable; do
        say "Installing containerd 2 and runc (from Debian $suite, into $1)"
        rm -rf "$1" && mkdir -p "$1/packages" || return
        download_containerd_2 "$mirror" $suite "$1/packages" && unpack_containerd_2 "$1/packages" "$1" &&
            has_containerd_2 "$1/bin" && rm -rf "$1/packages" && return
    done
    rm -rf "$1"
    return 1
}
