# shellcheck shell=bash
# A cluster from the last release's kubernetes.yaml moves to the chart, which upgrades it.
# shellcheck source=tests/tests/system/packaging/control-plane.sh
source "$(dirname "$0")/control-plane.sh"
: "${old_binaries:?}"

runs_binary_of() {
    local ordinal
    for ordinal in 0 1 2; do
        cmp "/proc/$(runc state "epochd-$ordinal-epochd" | jq .pid)/exe" "$1/epochd" || return
    done
}

step "the old image forms a cluster, as its manual said"
git -C "$checkout" show "${LAST_RELEASE_COMMIT:?}:crates/epochd/packaging/kubernetes.yaml" >kubernetes.yaml
cp new/*-chart.tgz .
kubectl create namespace epochd
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj /CN=epochd \
    -addext 'subjectAltName=DNS:*.epochd.epochd.svc' -addext basicConstraints=CA:FALSE \
    -keyout tls.key -out tls.crt
kubectl create secret generic epochd-tls -n epochd \
    --from-file=tls.crt --from-file=tls.key --from-file=ca.crt=tls.crt
sed "s|image: epochd|image: epochd:old|" kubernetes.yaml | kubectl apply -f -
addresses() { echo "$1".epochd.epochd.svc:{7600,7610,7620} | tr ' ' ,; }
seed() {
    await kubectl exec -n epochd "$1" -c seed -- ls
    tar -C "$2" -c . | kubectl exec -n epochd -i "$1" -c seed -- epochd-seed /var/lib/epochd
    rm -r "$2"
}
ctl() {
    kubectl exec -n epochd -i epochd-0 -- epochctl --endpoints epochd-0.epochd.epochd.svc:7600 \
        --ca /etc/epochd/tls/ca.crt --token-file /dev/stdin "$@" <cluster/operator.token
}
"$old_binaries/epochd" init --out cluster --operator ops \
    --node "1=$(addresses epochd-0)" --node "2=$(addresses epochd-1)" --node "3=$(addresses epochd-2)"
for ordinal in 0 1 2; do seed epochd-$ordinal cluster/node$((ordinal + 1)); done
await kubectl wait -n epochd pod/epochd-{0,1,2} --for=condition=Ready
runs_binary_of "$old_binaries"
ctl permission grant ops --prefix kept --verbs acquire,read
write_data

step "the chart takes the cluster over, with its own certificate, and stops each node once"
follow 'Run epochctl' 2
export REPOSITORY=epochd
: >exits
follow 'Move from kubernetes.yaml'
same "$(grep -- '-epochd ' exits | sort | paste -sd ,)" 'epochd-0-epochd 0,epochd-1-epochd 0,epochd-2-epochd 0'
runs_binary_of "$binaries"
same "$(member_ids)" 1,2,3
check_data

step "the chart's Job replaces a node of that cluster"
kubectl delete -n epochd pvc/data-epochd-1 pod/epochd-1
follow 'Replace a node'
same "$(member_ids)" 1,3,4
check_data
