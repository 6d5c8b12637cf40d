# shellcheck shell=bash
# A cluster from kubernetes.yaml: it upgrades, replaces a node, and moves to the chart.
# shellcheck source=tests/tests/system/packaging/control-plane.sh
source "$(dirname "$0")/control-plane.sh"
: "${old_binaries:?}"
SECTION='Clusters from kubernetes.yaml'

runs_binary_of() {
    local ordinal
    for ordinal in 0 1 2; do
        cmp "/proc/$(runc state "epochd-$ordinal-epochd" | jq .pid)/exe" "$1/epochd" || return
    done
}

step "the old image forms a cluster, as its manual said"
unpack_release
cp release/crates/epochd/packaging/kubernetes.yaml new/*-chart.tgz .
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
kubectl rollout status -n epochd statefulset/epochd
runs_binary_of "$old_binaries"
ctl permission grant ops --prefix kept --verbs acquire,read
write_data

step "these nodes cannot say whether one may stop, so the Job stops none, and the pods are deleted by hand"
cp "$checkout/crates/epochd/packaging/kubernetes.yaml" .
follow 'Run epochctl' 2
kubectl create secret generic -n epochd epochd-operator --from-file=cluster/operator.token
sed "s|image: epochd|image: epochd:new|" kubernetes.yaml | kubectl apply -f -
refused 'does not report the state' job restart --wait 30s
kubectl delete secret -n epochd epochd-operator
runs_binary_of "$old_binaries"
for ordinal in 2 1 0; do
    kubectl delete -n epochd pod/epochd-$ordinal
    await kubectl wait -n epochd pod/epochd-{0,1,2} --for=condition=Ready
done
runs_binary_of "$binaries"
check_data

step "the Job gives the pods the next image, and the data stays"
export IMAGE=epochd:next REPOSITORY=epochd
ln -s new bundles/next
: >exits
follow "$SECTION" 1
has pods '[.items[].spec.containers[] | select(.name == "epochd").image] | unique[]' $IMAGE
check_data
# Each node was stopped once, and exited with 0.
same "$(grep -- '-epochd ' exits | sort | paste -sd ,)" 'epochd-0-epochd 0,epochd-1-epochd 0,epochd-2-epochd 0'

step "a pod that lost its volume waits, and the budget protects the other two"
await has pdb/epochd .status.disruptionsAllowed 1
: >logs/epochd-2-seed.log
kubectl delete -n epochd pvc/data-epochd-2 pod/epochd-2
await grep 'This volume has no node' logs/epochd-2-seed.log
await has pdb/epochd .status.disruptionsAllowed 0
check_data

step "join and promote replace its node"
ctl member remove 3
epochd join "$(ctl member add "$(addresses epochd-2)" -o json | jq -r .join_token)" \
    --data-dir cluster/node4 --peer-ca-cert cluster/peer-ca.pem --peer-ca-key cluster/peer-ca-key.pem
seed epochd-2 cluster/node4
await ctl member promote 4
ctl key retire --node 3
kubectl wait -n epochd pod/epochd-2 --for=condition=Ready --timeout=2m
check_data

step "the chart takes the cluster over, with its own certificate"
: >exits
follow "$SECTION" 2
same "$(grep -- '-epochd ' exits | paste -sd ,)" 'epochd-2-epochd 0,epochd-1-epochd 0,epochd-0-epochd 0'
same "$(member_ids)" 1,2,4
check_data

step "the chart's Job replaces a node of that cluster"
kubectl delete -n epochd pvc/data-epochd-1 pod/epochd-1
follow 'Replace a node'
same "$(member_ids)" 1,4,5
check_data
