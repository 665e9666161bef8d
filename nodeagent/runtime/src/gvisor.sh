#!/bin/sh
# runsc as runc's containerd shim expects it; see gvisor.rs. The agent fills in its path and flags.
runsc() { command RUNSC "$@"; }

previous='' verb='' root='' log='' bundle='' pid_file='' id=''
for argument; do
    case $previous in
    --root) root=$argument ;;
    --log) log=$argument ;;
    --bundle) bundle=$argument ;;
    --pid-file) pid_file=$argument ;;
    --log-format | --console-socket | --process) ;;
    *) case $argument in
        -*) ;;
        *) if [ -z "$verb" ]; then verb=$argument; else id=${id:-$argument}; fi ;;
        esac ;;
    esac
    previous=$argument
done
# These pipes exist from the creation of a container until its start.
order=$root/$id.order
result=$root/$id.result

run() { runsc --root "$root" --log "$log" --log-format json "$@"; }

# Stands for the container: it has the container's streams, and ends with its exit code.
stand_in() {
    read -r word <&3
    if [ "$word" = start ]; then run start "$id" 3<&- 4<&-; else false; fi
    failed=$?
    rm -f "$order" "$result"
    echo "$failed" >&4
    exec 3<&- 4<&- </dev/null >/dev/null 2>&1
    [ "$failed" = 0 ] || exit 128
    code=$(run wait "$id" | sed -n 's/.*"exitStatus": *\([0-9]*\).*/\1/p')
    # Without one, the pod's kernel has been killed.
    exit "${code:-137}"
}

# Sends a word to the stand-in, and succeeds if the container has started.
tell() {
    exec 3<>"$order" 4<>"$result"
    echo "$1" >&3
    [ "$(timeout 120 head -n 1 <&4)" = 0 ]
}

case $verb in
create)
    grep -q '"io.kubernetes.cri.container-type": *"container"' "$bundle/config.json" || exec RUNSC "$@"
    runsc "$@" && rm -f "$order" "$result" && mkfifo "$order" "$result" || exit
    exec 3<>"$order" 4<>"$result" 5<&0
    stand_in <&5 5<&- &
    printf %s $! >"$pid_file"
    exit
    ;;
start) if [ -p "$order" ]; then tell start; exit; fi ;;
kill)
    if [ -p "$order" ]; then tell end; exit 0; fi
    runsc "$@" && exit
    # By these words the shim knows that it was too late.
    run state "$id" | grep -q '"status": *"running"' || echo "container not running"
    exit 1
    ;;
delete) if [ -p "$order" ]; then tell end; fi ;;
esac
exec RUNSC "$@"
