# Brings the objects of a k3s cluster to a new machine. The data follows as the command says.
# shellcheck shell=bash disable=SC2034,SC2154

start_old_cluster k3s
note_identities
boot gamma
sed "s/127.0.0.1/$(address alpha)/" "$kubeconfig" | put gamma /root/old.kubeconfig

say "The import"
on gamma keelson import --kubeconfig /root/old.kubeconfig --yes | tee "$TMPDIR/printed"
check_keelson_is_absent alpha k3s.service
check_cluster

! on gamma keelson up || die "the new cluster starts beside the old one"
! on gamma keelson import --confirm || die "the new cluster starts without its data"

say "Copying the volumes"
add_rows
kubectl scale statefulset db --replicas=0
eventually "the old database has stopped" prints "" kubectl get pods -l app=db -o name
for directory in "$TMPDIR/alpha$storage"/*; do
    line=$(grep "rsync.*${directory##*/}" "$TMPDIR/printed") || die "no rsync is printed for ${directory##*/}"
    # All machines see $TMPDIR, which stands in for SSH.
    on gamma rsync --archive "$directory/" "${line##* }"
done

api_machine=gamma kubeconfig=/etc/keelson/admin.kubeconfig
on gamma keelson import --confirm
on gamma keelson images load "$TMPDIR"/images/*.tar
check_workloads
on gamma test ! -e /var/lib/job/runs || die "the Job has run again"
check_helm_upgrade
