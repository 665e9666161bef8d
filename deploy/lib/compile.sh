# Fits a build to the machine, and shows how far it is. Sourced by common.sh, not run.
# shellcheck disable=SC2154

# What the largest compiler process of the profile `release` holds. CONTRIBUTING.md has the measurements.
readonly job_mib=1500
readonly release_disk_gib=4

# Prints the MiB that are free for this shell: those of the machine, or the least limit of its cgroup and of those above it.
# Takes the directory that stands for the root.
free_memory_mib() {
    local root=$1 least controllers group mount file limit
    least=$(awk '$1 == "MemAvailable:" { print int($2 / 1024) }' "$root/proc/meminfo")
    while IFS=: read -r _ controllers group; do
        case $controllers in
        '') mount=$root/sys/fs/cgroup file=memory.max ;;
        memory) mount=$root/sys/fs/cgroup/memory file=memory.limit_in_bytes ;;
        *) continue ;;
        esac
        group+=/
        while [ -n "$group" ]; do
            group=${group%/*}
            limit=$(cat "$mount$group/$file" 2>/dev/null) || continue
            if [ "$limit" != max ] && [ $((limit >> 20)) -lt "$least" ]; then least=$((limit >> 20)); fi
        done
    done <"$root/proc/self/cgroup"
    echo "$least"
}

# Takes the free MiB and the number of CPUs, and prints how many compilers may run at once.
jobs_for() {
    local jobs=$(($1 / job_mib))
    echo $((jobs < 1 ? 1 : jobs > $2 ? $2 : jobs))
}

# Takes a directory and the GiB that must be free on its disk.
need_room() {
    local free
    free=$(($(df --output=avail --block-size=1M "$1" | tail -n 1) / 1024))
    [ "$free" -ge "$2" ] || die "the disk of $1 has $free GiB free, and $2 are needed: make room on it"
}

# Reads the directories of packages, and prints the bytes of their sources.
source_bytes() { sed 's|$|/src|' | xargs -d '\n' du --total --summarize --bytes | tail -n 1 | cut -f1; }

# Reads cargo's JSON messages, and prints a line whenever another percent is compiled. Takes the bytes of our sources and the number
# of other packages. Ours are few and take three fifths of the time, so cargo's own count is at 90 % before half of it has passed.
show_progress() {
    local -A seen=()
    local message manifest ours=0 theirs=0 percent shown=0 began=$SECONDS
    while read -r message; do
        [[ $message = *'"reason":"compiler-artifact"'* && $message != *'"kind":["custom-build"]'* ]] || continue
        manifest=${message#*'"manifest_path":"'}
        manifest=${manifest%%'"'*}
        [ -z "${seen[$manifest]:-}" ] || continue
        seen[$manifest]=yes
        if [[ $message = *'"package_id":"path+'* ]]; then
            ours=$((ours + $(source_bytes <<<"${manifest%/*}")))
        else
            theirs=$((theirs + 1))
        fi
        percent=$((60 * ours / $1 + 40 * theirs / $2))
        if [[ $percent -gt $shown && $message = *'"fresh":false'* ]]; then
            printf '%3d %% after %d min\n' "$percent" $(((SECONDS - began) / 60))
            shown=$percent
        fi
    done
}

# Builds the components for `deploy/up`.
build_components() {
    local binaries=${CARGO_TARGET_DIR:-$here/target}/release memory packages
    memory=$(free_memory_mib /)
    local jobs=${CARGO_BUILD_JOBS:-$(jobs_for "$memory" "$(nproc)")}
    say "Building on $jobs of $(nproc) CPUs, with $memory MiB of memory free"
    # Later there may be nothing to compile, and a cluster must come up on a full disk too.
    if [ ! -e "$binaries/apiserver" ]; then
        mkdir -p "$binaries"
        need_room "$binaries" $((release_disk_gib + 1 - $(used_gib "$binaries")))
        echo "The first build takes about 35 minutes on two cores, and twice as long on one. If it is interrupted, it resumes."
        [ "$memory" -ge $job_mib ] || echo "A compiler takes up to $job_mib MiB, so this build needs swap." >&2
    fi
    packages=$(cargo tree --locked --manifest-path "$here/Cargo.toml" --package keelson --edges normal,build --prefix none |
        sed 's/ (\*)$//' | sort -u)
    # With one arena, the threads of LLVM reuse the memory that the front end of rustc has freed.
    MALLOC_CONF=narenas:1,dirty_decay_ms:1000 build_release --jobs "$jobs" --quiet --message-format=json-render-diagnostics "${components[@]}" |
        show_progress "$(sed -n 's|.* (\(/.*\))$|\1|p' <<<"$packages" | source_bytes)" "$(grep -vc ' (/' <<<"$packages")" ||
        die "the build failed. If a compiler got SIGKILL, memory ran out: add swap, or install a package that another machine has built"
}

# Makes the second directory a copy of the checkout in the first, in which only files with other content get a new time.
mirror() {
    rsync --recursive --links --perms --checksum --delete --exclude=/target --filter=':- .gitignore' "$1/" "$2/"
}
