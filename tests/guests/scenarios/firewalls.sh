# Pods on the kernel's WireGuard, between a machine with ufw and one with firewalld. Only the manual's ports are open.
guest ufw
guest firewalld
companion server
up server --encrypt-network
await_login ufw firewalld

on ufw sh -ec 'ufw allow ssh; ufw allow 6446,10250/tcp; ufw allow 4790/udp; ufw allow in on keelson-wg; ufw --force enable'
on firewalld sh -ec 'systemctl enable --now firewalld
    firewall-cmd --permanent --add-port=6446/tcp --add-port=10250/tcp --add-port=4790/udp; firewall-cmd --reload' 2>&1
join ufw worker
join firewalld worker
for name in ufw firewalld; do
    pod on-$name $name
    pod host-$name $name 'hostNetwork: true' 'ports: [{containerPort: 8080}]'
    kubectl expose pod on-$name --port=8080
done
kubectl expose pod host-ufw --port=8080
await_pods {on,host}-{ufw,firewalld}

step "On firewalld's machine, doctor names the command that lets pods through"
command=$(on firewalld keelson doctor | grep --only-matching --max-count=1 'firewall-cmd .*--reload')
on firewalld sh -c "$command"
eventually doctor_passes firewalld

step "On ufw's machine, why and doctor name the command that lets a pod reach a hostNetwork pod of its node"
why() { on server keelson why --from on-ufw --to host-ufw:8080 || true; }
fails in_pod on-ufw "timeout 5 nc $(address ufw) 8080 -e true" 2>/dev/null
command='ufw allow from 10.244.0.0/16 to any port 8080 proto tcp'
eventually prints "*$command*" why
prints "*$command*" on ufw keelson doctor
on ufw sh -c "$command"
eventually doctor_passes ufw
eventually fails prints '*ufw allow*' why

step "The kernel encrypts, and the path between the guests is direct"
for name in ufw firewalld; do prints '*wireguard*' on $name ip -details link show keelson-wg; done
eventually prints "*firewalld*direct to $(address firewalld):4790*" on ufw keelson status

step "Pods reach each other's Services, and the hostNetwork pods of each machine"
pod on-server server
await_pods on-server
for from in ufw firewalld server; do
    for to in ufw firewalld; do
        eventually prints on-$to fetch on-$from on-$to
        eventually prints $to fetch on-$from "$(address $to)"
    done
done

step "They still do after each firewall has loaded its rules again"
on ufw ufw reload
on firewalld firewall-cmd --reload
eventually prints on-firewalld fetch on-ufw on-firewalld
eventually prints on-ufw fetch on-firewalld on-ufw
