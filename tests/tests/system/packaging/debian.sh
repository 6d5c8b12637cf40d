# shellcheck shell=bash
# The Debian package under systemd, in the clean system in root/.
# shellcheck source=tests/tests/system/packaging/part.sh
source "$(dirname "$0")/part.sh"
: "${binaries:?}" "${old_binaries:?}"

inside() {
    nsenter --target "$init" --all env -i --chdir=/root PATH=/usr/sbin:/usr/bin \
        DEBIAN_FRONTEND=noninteractive "$@"
}
ctl() { inside env "EPOCHCTL_TOKEN_FILE=$token_file" epochctl "$@"; }
unit() { inside systemctl show epochd --value --property "$1"; }
unit_has() { same "$(unit "$1")" "$2"; }
gateway() { inside systemctl show epoch-gateway --value --property "$1"; }
gateway_is_ready() { curl -fsS http://127.0.0.1:7680/.epoch/readyz; }
has_backup() { compgen -G "$1/var/lib/epochd-backups/*.backup"; }
runs_binary_of() { inside cat "/proc/$(unit MainPID)/exe" | cmp - "$1/epochd"; }

has_booted() {
    init=$(tr -d ' ' <"/proc/$nspawn/task/$nspawn/children")
    inside systemctl is-active multi-user.target
}
boot() {
    SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 systemd-nspawn --quiet --directory "$1" --boot --register=no \
        --keep-unit --link-journal=no --resolv-conf=off --console=pipe &>>boot.log &
    nspawn=$!
    await has_booted
}
shut_down() {
    kill "$nspawn"
    wait "$nspawn"
}
# systemd-nspawn moves into a cgroup below its own, and needs its own cgroup to have no other process.
mkdir /sys/fs/cgroup/test
echo $$ >/sys/fs/cgroup/test/cgroup.procs
trap '(($? == 0)) || { tail boot.log; inside journalctl --unit 'epoch*' --lines 20 --no-pager; }' EXIT
cp -a root upgraded

step "a clean system serves after the two commands of install.md"
cp new/*.deb root/root/
boot root
same "$(printed debian 1 | wc -l)" 2
inside sh -ec "$(printed debian 1)"
refused 'has no token' inside epochctl backup save stolen.backup
token_file=epochd-keys/operator.token
ctl permission grant ops --prefix kept --verbs acquire
write_data
runs_binary_of "$binaries"
same "$(inside systemd-analyze verify epochd.service epoch-gateway.service 2>&1 && echo clean)" clean
same "$(inside dpkg --verify epochd && echo clean)" clean

step "it takes a backup without any setting"
await has_backup root
ctl backup status "$(cd root && compgen -G 'var/lib/epochd-backups/*.backup' | sed -n '1s|^|/|p')"

step "the node is confined, and has neither the root key nor a second copy"
same "$(inside stat -c %U "/proc/$(unit MainPID)")" epochd
inside grep -qP '^CapBnd:\t0+$' "/proc/$(unit MainPID)/status"
refused 'Read-only file system' inside nsenter --target "$(unit MainPID)" --mount touch /etc/epochd/new
same "$(inside stat -c '%U %a' /var/lib/epochd)" 'epochd 700'
same "$(cd root && find root var -name root-key.json -o -name seed.json | paste -sd ' ')" \
    'root/epochd-keys/root-key.json var/lib/epochd/seed.json'
# The unit's confinement must not break a feature. The node logs whatever it is denied, so check its log.
# Skip the warning that the refused backup above has caused.
inside journalctl --unit epochd --output cat | grep -vF '"reason":"UNAUTHENTICATED"' >journal.log
grep -q '"message":"up"' journal.log
same "$(grep -E '"WARN"|"ERROR"|os error' journal.log || echo none)" none
inside systemd-analyze security epochd.service | tail -n 1

step "the gateway is off until it is enabled, and then fences under its own user"
same "$(gateway UnitFileState) $(gateway ActiveState)" 'disabled inactive'
# The node's client port stands in for an API.
printf '%s\n' 'upstream = "http://127.0.0.1:7600"' 'scope = "kept"' \
    "pin = \"$(ctl key pin --root epochd-keys/root-key.json)\"" >>root/etc/epochd/gateway.toml
inside sh -ec "$(printed debian 2)"
await gateway_is_ready
same "$(inside stat -c %U "/proc/$(gateway MainPID)")" epoch-gateway
curl -fsS -o /dev/null http://127.0.0.1:7680/livez
refused 401 curl -fsS -X POST http://127.0.0.1:7680/mail
certificate=$(ctl certify kept --session "$session" --epoch "$epoch" -o json | jq -r .certificate)
same "$(curl -fsS -X POST -H "Epoch-Certificate: $certificate" http://127.0.0.1:7680/.epoch/barrier |
    jq .raised)" true
inside sh -ec "$(printed debian 3)"
printf '%s\n' '[[route]]' 'path = "/mail"' 'read_only = true' >>root/etc/epochd/gateway.toml
inside systemctl reload epoch-gateway
await refused 404 curl -fsS -X POST http://127.0.0.1:7680/mail
same "$(gateway NRestarts)" 0

step "a second setup is refused"
refused 'has a node already' inside epochd-setup --new other-keys
test ! -e root/root/other-keys

step "systemd restarts a killed node, but not one with wrong settings"
inside systemctl kill --signal KILL epochd
await unit_has NRestarts 1
check_data
for wrong in 'unknown = 1' 'tuning.heartbeat_ms = 1'; do
    echo "$wrong" >>root/etc/epochd/epochd.toml
    inside systemctl restart epochd
    await unit_has ActiveState failed
    unit_has ExecMainStatus 2
    sed -i '$d' root/etc/epochd/epochd.toml
done

step "the node starts by itself once its address is up"
echo 'peer_listen = "192.0.2.1:7610"' >>root/etc/epochd/epochd.toml
inside systemctl restart epochd
await unit_has SubState auto-restart
unit_has ExecMainStatus 1
ip address add 192.0.2.1/32 dev lo
check_data
sed -i '$d' root/etc/epochd/epochd.toml

step "the node comes back after a reboot"
shut_down
boot root
check_data
await gateway_is_ready

step "removing stops the node, and installing again starts it"
inside apt-get remove -qq -y epochd
unit_has ActiveState inactive
same "$(gateway ActiveState)" inactive
inside sh -ec "$(printed debian 1 | head -n 1)"
check_data
await gateway_is_ready

step "a purge keeps the data"
inside apt-get purge -qq -y epochd
test ! -e root/etc/epochd -a ! -L root/etc/systemd/system/multi-user.target.wants/epochd.service
test ! -L root/etc/systemd/system/multi-user.target.wants/epoch-gateway.service
test -s root/var/lib/epoch-gateway/ledger.db
inside sh -ec "$(printed debian 1 | head -n 1)"
inside systemctl start epochd
check_data

step "epochd-setup takes a restored folder, and shows why a node does not start"
ctl backup save kept.backup
inside systemctl stop epochd
rm -r root/var/lib/epochd
inside epochd restore kept.backup --root-key epochd-keys/root-key.json --out restored --drop-tokens none
refused 'has no seed.json' inside epochd-setup restored
refused 'a node is running' inside flock restored/node1/LOCK epochd-setup restored/node1
echo 'client_listen = "0.0.0.0:7600"' >>root/etc/epochd/epochd.toml
refused 'there is no certificate' inside epochd-setup restored/node1
sed -i '$d' root/etc/epochd/epochd.toml
inside systemctl start epochd
await ctl status
same "$(ctl record get kept)" 'the record'
shut_down

step "an upgrade from the old package keeps data and changed settings"
cp old/*.deb upgraded/root/
boot upgraded
inside sh -ec "$(printed debian 1 | head -n 1)"
inside epochd init --nodes 1 --out cluster
token_file=
echo 'admin_listen = "127.0.0.1:7699"' >>upgraded/etc/epochd/epochd.toml
inside epochd-setup cluster/node1
runs_binary_of "$old_binaries"
await ctl status
write_data
rm upgraded/root/*.deb
cp new/*.deb upgraded/root/
inside sh -ec "$(printed debian 1 | head -n 1)"
runs_binary_of "$binaries"
check_data
curl -fsS -o /dev/null http://127.0.0.1:7699/metrics
same "$(ctl status -o json | jq .open)" true
await has_backup upgraded
ctl release kept --session "$session" --epoch "$epoch"
next=$(ctl acquire kept --session "$session" -o json | jq -r .epoch)
echo "epoch $epoch before the upgrade, $next after it"
((next > epoch))
inside systemctl stop epochd
unit_has Result success
inside runuser -u epochd -- epochd inspect --data-dir /var/lib/epochd
shut_down
