# Builds images from the host's binaries, as archives of `docker save` in $TMPDIR/images. Sourced, not run.
# shellcheck shell=bash disable=SC2154

# Takes the archive's name, the image's names with commas between them, and files. The image has busybox, and these files with their
# libraries at the host's paths. Upstream's binaries go to /usr/local/bin. The default command waits until it is stopped.
build_image() {
    local work=$TMPDIR/images/$1 files applet
    mkdir -p "$work"/root/{bin,etc,tmp,run}
    chmod 1777 "$work/root/tmp"
    cp /bin/busybox "$work/root/bin"
    for applet in $(busybox --list); do
        [ -e "$work/root/bin/$applet" ] || echo "/bin/$applet"
    done | xargs -I{} ln "$work/root/bin/busybox" "$work/root{}"
    printf '%s\n' root:x:0:0::/:/bin/sh nobody:x:65534:65534::/:/bin/sh >"$work/root/etc/passwd"
    tar -cf "$work/layer.tar" -C "$work/root" .
    if [ $# -gt 2 ]; then
        files=$(find -L "${@:3}" -type f)
        { echo "$files" && grep -E 'bin/|\.so$' <<<"$files" | libraries; } | sort -u | cut -c2- |
            tar -rf "$work/layer.tar" -C / --dereference --transform "s|^${UPSTREAM_BINARIES#/}|usr/local/bin|" -T -
    fi
    jq -n --arg layer "sha256:$(openssl sha256 -r "$work/layer.tar" | cut -d' ' -f1)" --arg cpu "$(dpkg --print-architecture)" \
        --arg path "/usr/local/bin:/usr/sbin:/usr/bin:/bin:$(postgres_home)/bin" '{
            os: "linux", architecture: $cpu, rootfs: {type: "layers", diff_ids: [$layer]},
            config: {Env: ["PATH=" + $path], Cmd: ["sh", "-c", "trap exit TERM; sleep 2147483647 & wait"]}}' >"$work/config.json"
    jq -n --arg names "$2" '[{Config: "config.json", RepoTags: $names | split(","), Layers: ["layer.tar"]}]' >"$work/manifest.json"
    tar -cf "$work.tar" -C "$work" manifest.json config.json layer.tar
    rm -r "$work"
}

# Prints the libraries of the binaries on standard input. Upstream's need the loader, which ldd names only for others, such as sh.
libraries() { { xargs ldd /bin/sh 2>/dev/null || true; } | awk '/\(0x/ && $(NF - 1) ~ "^/" { print $(NF - 1) }'; }

postgres_home() { printf '%s\n' /usr/lib/postgresql/* | sort -V | tail -n 1; }

# Takes further names of the busybox image, under which it stands in for a distribution's own images.
build_workload_images() {
    local home python
    home=$(postgres_home)
    python=$(realpath /usr/bin/python3)
    build_image busybox "images.test/busybox:1,$1"
    build_image postgres images.test/postgres:1 "$home"/bin/{postgres,initdb,psql,pg_isready} "$home"/lib/{plpgsql,dict_snowball}.so \
        "${home/lib/share}"/{*.*,extension/plpgsql*,timezonesets,tsearch_data}
    build_image python images.test/python:1 /usr/bin/python3 \
        "${python/bin/lib}"/{*.py,collections,email,encodings,html,http,importlib,json,lib-dynload,re,urllib}
}
