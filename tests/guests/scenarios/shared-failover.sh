# A shared volume travels through the encrypted network, and fails over to its standby.
guest blue
guest green
companion server
up server --encrypt-network
await_login blue green
join blue worker
join green worker

step "A client's requests take the tunnel"
shared_claim shared sized 'keelson.dev/standby: "true", keelson.dev/max-data-loss: 10m'
shared_pod first blue
await_pods first
writer green
await_progress green
kubectl delete pod first
is_served_by blue
nft 'table bridge watch { counter plain {}; chain forward { type filter hook forward priority 0; iifname green oifname blue ip daddr != 198.18.0.0/24 counter name plain; }; }'
await_progress green
prints '*packets 0 *' nft list counter bridge watch plain

step "The standby is updated under a writer, and takes over when the volume's node loses power"
is_protected() { prints '* yes*' on server sh -c 'keelson volumes | grep shared'; }
eventually is_protected
power_cut blue
eventually is_served_by green
await_progress green

step "The copy is one that a power cut could have left"
kubectl exec deployment/green -- flock -s /data/lines cat /data/lines >"$TMPDIR/lines"
prints '' awk '$1 != NR' "$TMPDIR/lines"
prints '1 green' head --lines=1 "$TMPDIR/lines"
