# The story that both layouts share: a dry run, an import, the way back, an interrupted import, and the uninstaller. Sourced, not run.
# shellcheck shell=bash disable=SC2154

try_import() {
    note_identities
    say "A dry run"
    on alpha keelson import --dry-run
    check_keelson_is_absent alpha "$old_unit"
    check_cluster

    say "The import"
    measure_outage "The import" on alpha keelson import --yes
    expect "the node's readiness" True "$(kubectl get node alpha -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}')"
    check_cluster
    check_unit_is_blocked alpha "$old_unit"
    check_helm_upgrade
    add_rows
}

go_back() {
    say "Going back"
    on alpha keelson import --back
    check_keelson_is_absent alpha "$old_unit"
    check_cluster
    add_rows
}

import_with_interruption() {
    say "An import that is killed when $old_unit has stopped"
    # The loop does not pause for long, or the import would be nearly done.
    on alpha bash -ec '
        keelson import --yes &
        while systemctl is-active "$0" >/dev/null; do kill -0 $!; sleep 0.05; done
        kill -KILL $!
        wait $! || [ $? = 137 ]' "$old_unit"
    if on alpha keelson up; then
        say "'keelson up' has succeeded, so all has to be there"
        check_cluster
    fi
    say "The same command again"
    on alpha keelson import --yes
    check_cluster
    add_rows
}

# Takes the old cluster's uninstaller.
confirm_and_uninstall() {
    say "Confirming, and then: $*"
    on alpha keelson import --confirm
    on alpha "$@"
    check_cluster
    check_restarted_container
    check_backup
    on alpha keelson keys rotate signing
    is_reader "$(<"$TMPDIR/bound.token")" || die "a rotation of the imported key has ended its tokens"
}

check_restarted_container() {
    local restarts=(kubectl get pods -l app=files -o 'jsonpath={.items[0].status.containerStatuses[0].restartCount}') before
    before=$("${restarts[@]}")
    # k3s-killall.sh does this to the volumes that it finds.
    on alpha sh -c 'findmnt -rno TARGET | grep "^/var/lib/keelson/.*~projected/" | while read -r it; do umount "$it" && rm -r "$it"; done'
    # The exec may end with the container.
    kubectl exec deployment/files -- kill 1 || true
    eventually "the container has restarted" prints $((before + 1)) "${restarts[@]}"
    await_page files files
    is_reader "$(kubectl exec deployment/files -- cat /var/run/secrets/kubernetes.io/serviceaccount/token)" ||
        die "the restarted container has no token that works"
}

# A backup counts only if the data comes back from it.
check_backup() {
    local backup=/var/lib/backups/cluster.tar table
    say "A backup with the volumes"
    sql checkpoint
    on alpha mkdir -p ${backup%/*}
    put alpha /root/passphrase <<<sesame
    on alpha keelson backup $backup --passphrase-file /root/passphrase
    on alpha keelson restore $backup --passphrase-file /root/passphrase --claim shop/data-db-0 --to /var/lib/restored
    table=/var/lib/restored/volume/own/$(sql "select pg_relation_filepath('orders')")
    on alpha test -s "$table" || die "the backup lacks the table's file"
}
