# A k3s agent with a volume follows its server, and both go back.
# shellcheck shell=bash

# Takes the page that the volume on beta has to hold.
check_both_machines() {
    check_cluster
    eventually "a pod on alpha reaches one on beta" prints "$1" fetch_from_pod files remote
    eventually "a pod on beta reaches one on alpha" prints files fetch_from_pod remote files
    expect "the nodes" $'node/alpha\nnode/beta' "$(kubectl get nodes -o name)"
}

# Takes a Deployment and a Service.
fetch_from_pod() { kubectl exec "deployment/$1" -- timeout 2 wget -qO- "$(cluster_ip "$2")"; }

start_old_cluster k3s
add_k3s_agent
note_identities
check_both_machines remote

say "The import of the server"
on alpha keelson import --yes | tee "$TMPDIR/printed"
read -ra follow < <(grep -o 'keelson import [^ ]* --token [^ ]*' "$TMPDIR/printed") || die "no command for the other machines is printed"
say "The import of the agent"
on beta "${follow[@]}" --yes
check_both_machines remote
check_unit_is_blocked beta k3s-agent.service
add_rows
kubectl exec deployment/remote -- sh -c 'echo changed >/data/index.html'

say "Going back"
on beta keelson import --back
# The old kubelet must not meet Keelson's server, so the agent starts only with a second command.
check_unit_is_blocked beta k3s-agent.service
on alpha keelson import --back
on beta keelson import --back
check_keelson_is_absent beta k3s-agent.service
check_keelson_is_absent alpha k3s.service
check_both_machines changed
