# Reports, checks and waits, in the sandbox and on its machines. Sourced, not run.
# shellcheck shell=bash

say() { printf '== [%3d s] %s\n' "$SECONDS" "$*"; }

die() {
    echo "$*" >&2
    exit 1
}

# Names the lines that have led to a command that failed, the innermost first.
report_failure() {
    local depth lines=()
    for ((depth = 1; depth < ${#BASH_SOURCE[@]} - 1; depth++)); do
        lines+=("${BASH_SOURCE[depth]##*/}:${BASH_LINENO[depth - 1]}")
    done
    echo "a command failed at ${lines[*]}" >&2
}

# Takes what is compared, the expected value and the actual one.
expect() { [ "$2" = "$3" ] || die "$1: expected '$2', found '$3'"; }

# Succeeds if the command after the first argument prints exactly that argument.
prints() {
    local found
    found=$("${@:2}") && [ "$found" = "$1" ] && return
    echo "expected '$1', found '$found'" >&2
    return 1
}

# Takes a description and a command, which it repeats until it succeeds. Bash ignores `set -e` within that command.
eventually() {
    local output deadline=$((SECONDS + 180))
    until output=$("${@:2}" 2>&1); do
        [ $SECONDS -lt $deadline ] || die "$output"$'\n'"timed out waiting until $1"
        sleep 0.5
    done
}
