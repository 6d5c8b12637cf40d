# shellcheck shell=bash
# The image under runc, and the manifests on a real API server with its controllers.
# shellcheck source=tests/tests/system/packaging/part.sh
source "$(dirname "$0")/part.sh"
# shellcheck source=tests/tests/system/packaging/kubelet.sh
source "$(dirname "$0")/kubelet.sh"
: "${binaries:?}" "${old_binaries:?}"
trap '(($? == 0)) || tail -n 8 ./*.log' EXIT
export KUBECONFIG=$PWD/kubeconfig KUBECACHEDIR=$PWD/cache
path=$PWD/tools/bin:$PATH
PATH=$path

step "the image runs as its own user, and only on a seeded volume"
for tag in old new; do
    skopeo copy --quiet "docker-archive:$(echo $tag/*.tar)" oci:oci:$tag
    umoci unpack --image oci:$tag bundles/$tag
done
mkdir plain
jq --arg root "$PWD/bundles/new/rootfs" '.root.path = $root | .process.terminal = false' \
    bundles/new/config.json >plain/config.json
same "$(jq .process.user.uid plain/config.json)" 65532
refused '/var/lib/epochd has no seed.json' runc run --bundle plain plain
mkdir gateway
jq '.process.args = ["epoch-gateway", "--version"]' plain/config.json >gateway/config.json
same "$(runc run --bundle gateway gateway)" "$("$binaries/epoch-gateway" --version)"

step "the API server and its controllers start"
start_kubelet
openssl genrsa -out accounts.key 2048
echo "$ADMIN_TOKEN,admin,admin,system:masters" >tokens.csv
etcd --data-dir etcd --unsafe-no-fsync &>etcd.log &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certs --token-auth-file tokens.csv \
    --bind-address 127.0.0.1 --advertise-address $NETWORK.1 --service-cluster-ip-range 10.77.0.0/24 \
    --service-account-issuer test --service-account-key-file accounts.key \
    --service-account-signing-key-file accounts.key &>apiserver.log &
await test -s certs/apiserver.crt
{
    kubectl config set-cluster test --server $SERVER --certificate-authority certs/apiserver.crt
    kubectl config set-credentials test --token $ADMIN_TOKEN
    kubectl config set-context test --cluster test --user test
    kubectl config use-context test
} >/dev/null
await kubectl get --raw /readyz
kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
    --controllers statefulset,disruption,endpoint,serviceaccount,pvc-protection &>controllers.log &
kubectl version

runs_binary_of() {
    local ordinal
    for ordinal in 0 1 2; do
        cmp "/proc/$(runc state "epochd-$ordinal-epochd" | jq .pid)/exe" "$1/epochd" || return
    done
}
budget_allows() {
    same "$(kubectl get -n epochd pdb/epochd -o json | jq .status.disruptionsAllowed)" "$1"
}

step "install.md forms a cluster of the old image"
cp "$checkout/crates/epochd/packaging/kubernetes.yaml" .
export IMAGE=epochd:old PATH=$old_binaries:$path
eval "$(printed kubernetes 1)"
for ordinal in 0 1 2; do await runc state "epochd-$ordinal-seed"; done
# From here on, the API server refuses pods that break the strictest Pod Security Standard.
kubectl label namespace epochd pod-security.kubernetes.io/enforce=restricted --warnings-as-errors
eval "$(printed kubernetes 2)"
runs_binary_of "$old_binaries"
ctl permission grant ops --prefix kept --verbs acquire,read
write_data

step "the StatefulSet rolls to the new image, and keeps the data"
IMAGE=epochd:new PATH=$binaries:$path
eval "$(printed kubernetes 1 operate/upgrade.md)"
runs_binary_of "$binaries"
check_data
# Each node was stopped once, and exited with 0.
same "$(grep -- '-epochd ' exits | paste -sd ,)" 'epochd-2-epochd 0,epochd-1-epochd 0,epochd-0-epochd 0'

step "a pod that lost its volume waits, and the budget protects the other two"
await budget_allows 1
: >epochd-2-seed.log
kubectl delete -n epochd pvc/data-epochd-2 pod/epochd-2
await grep 'This volume has no node' epochd-2-seed.log
await budget_allows 0
check_data

step "install.md replaces its node"
eval "$(printed kubernetes 3)"
kubectl rollout status -n epochd statefulset/epochd
ctl member list
check_data
