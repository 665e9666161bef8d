# The fencing watchdog resets a machine that hangs or has lost the voters, and no other.
guest blue -device i6300esb
three_voters
await_login blue
join blue worker --flag=nodeagent=--fencing-watchdog=/dev/watchdog

watchdog_is() { prints "$1" on blue cat /sys/class/watchdog/watchdog0/state; }
first_boot=$(boot_id blue)

step "Each way to stop Keelson stops the watchdog"
for stop in 'keelson down --grace-period=0' 'systemctl stop keelson'; do
    eventually watchdog_is active
    on blue sh -c "$stop"
    watchdog_is inactive
    on blue systemctl start keelson
done

step "A restart of the unit resets nothing"
eventually watchdog_is active
on blue systemctl restart keelson
eventually watchdog_is active
prints "$first_boot" boot_id blue

step "A kernel that hangs is reset"
prints 0 on blue sysctl --values kernel.panic
on blue systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1 sh -c 'echo c >/proc/sysrq-trigger'
await_reboot blue "$first_boot"
grep --quiet 'Kernel panic' "$LOGS/blue.console"
eventually watchdog_is active

step "A machine that reaches no voter is reset, and leaves the watchdog off until it does"
second_boot=$(boot_id blue)
cut_off blue
await_reboot blue "$second_boot"
eventually on blue pgrep nodeagent
watchdog_is inactive
reconnect
eventually watchdog_is active
eventually is_ready node/blue
