# The package replaces that of the last release under running pods, and the machine goes back to it.
BASE=$IMAGE/disk lone_guest blue
await_login blue
on blue dpkg --install /opt/released.deb
up blue
pod_with_claim db blue
pod client blue '' 'securityContext: {appArmorProfile: {type: RuntimeDefault}}'
kubectl expose pod db --port=8080
await_pods db client
in_pod db 'echo kept >/data/word'
processes=$(on blue pgrep httpd | xargs)

# Checks that the node runs the commit of the package $1 with the first pods, and that it starts and ends the pod $2.
works_as() {
    local version
    version=$(dpkg-deb --field "$SUPPLIES/$1" Version)
    eventually prints "*.${version##*.}" field node/blue .status.nodeInfo.kubeletVersion
    eventually prints db fetch client db
    prints kept in_pod db 'cat /data/word'
    prints "$processes*" on blue sh -c 'pgrep httpd | xargs'
    prints 0 restarts db
    pod "$2" blue
    await_pods "$2"
    prints db fetch "$2" db
}

step "The new package upgrades the cluster"
on blue dpkg --install /opt/keelson.deb &>"$LOGS/upgrade"
fails grep 'not finished' "$LOGS/upgrade"
works_as keelson.deb new

step "The earlier release takes over again, also the pod that the new one has started"
on blue keelson upgrade --back
works_as released.deb old
prints 0 restarts new
kubectl delete pod new
