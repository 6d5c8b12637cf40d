# shellcheck shell=bash
# Hosts as network namespaces on one bridge, with no route out. This script's own address is 192.0.2.100.
declare -A ADDRESSES=([node-a]=192.0.2.1 [node-b]=192.0.2.2 [node-c]=192.0.2.3 [workstation]=192.0.2.4)
# shellcheck disable=SC2034
NODES=(node-a node-b node-c)

ip link add name switch up type bridge
ip address add 192.0.2.100/24 dev switch
for host in "${!ADDRESSES[@]}"; do
    ip netns add "$host"
    ip link add name "$host" up master switch type veth peer name eth0 netns "$host"
    ip -n "$host" address add "${ADDRESSES[$host]}/24" dev eth0
    ip -n "$host" link set eth0 up
    ip -n "$host" link set lo up
done

# Prints the /etc/hosts of the host $1: as Debian's installer writes it, and with the other hosts.
debian_hosts_file() {
    local other
    printf '%s\n' '127.0.0.1 localhost' "127.0.1.1 $1"
    for other in "${!ADDRESSES[@]}"; do
        [[ $other == "$1" ]] || echo "${ADDRESSES[$other]} $other"
    done
}
