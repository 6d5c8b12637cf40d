# shellcheck shell=bash
# Each host has Debian's line `127.0.1.1 hostname`.
# shellcheck source=tests/tests/system/ordinary_hosts/common.sh
source "$(dirname "$0")/common.sh"

# The ports of the host $1 that other hosts can reach.
open_ports() {
    ip netns exec "$1" ss -Hltn | awk '$4 !~ /^127\./ { sub(/.*:/, "", $4); print $4 }' | sort | paste -sd ' ' |
        grep . || echo none
}
is_ready_locally() (on "$1" curl -fsS --cacert cert.pem "$2/readyz")

step "three hosts meet and serve others, also without IPv6, or with bindv6only"
if [[ -d /proc/sys/net/ipv6 ]]; then
    ip netns exec node-b sh -c 'echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6'
    ip netns exec node-c sh -c 'echo 1 >/proc/sys/net/ipv6/bindv6only'
fi
create spread "${NODES[@]}"
for id in 1 2 3; do serve "${NODES[id - 1]}" spread $id "${TLS[@]}"; done
for id in 1 2 3; do
    await curl -fsS --cacert cert.pem "https://${NODES[id - 1]}:762$id/metrics"
    ctl --ca cert.pem --endpoints "${NODES[id - 1]}:760$id" run "job$id" --holder a --ttl 1m -- true
done
[[ ! -d /proc/sys/net/ipv6 ]] || (on node-a curl -fsS -o livez --cacert cert.pem --connect-to '::[::1]:' https://node-a:7601/livez)
stop_nodes

step "they do not open their ports in plaintext"
refused 'there is no certificate' on node-a "$EPOCHD_BIN" serve --data-dir spread/node1

step "a node that cannot locate its peers says so"
echo '127.0.1.1 node-a' >node-a.hosts
refused 'names do not resolve' on node-a "$EPOCHD_BIN" serve --data-dir spread/node1 "${TLS[@]}"
debian_hosts_file node-a >node-a.hosts

step "with only peer_listen set, clients stay on loopback"
for id in 1 2 3; do serve "${NODES[id - 1]}" spread $id --peer-listen "0.0.0.0:761$id"; done
await is_ready_locally node-a http://node-a:7601
same "$(open_ports node-a)" 7611
await grep -q 'set client_listen' node1.log
stop_nodes

step "a cluster on one host stays on loopback, even with a certificate"
create local node-a "${ADDRESSES[node-a]}" "${ADDRESSES[node-a]}"
for id in 1 2; do serve node-a local $id "${TLS[@]}"; done
await is_ready_locally node-a https://node-a:7601
same "$(open_ports node-a)" '7602 7612 7622'
stop_nodes

step "so does a single node, which opens only its peer port for a new member elsewhere"
create single node-a
serve node-a single 1
await is_ready_locally node-a http://node-a:7601
same "$(open_ports node-a)" none
(on node-a "$EPOCHCTL_BIN" --endpoints node-a:7601 member add node-b:7602,node-b:7612,node-b:7622 &>add.log)
stop_nodes
serve node-a single 1
await is_ready_locally node-a http://node-a:7601
same "$(open_ports node-a)" 7611
stop_nodes
