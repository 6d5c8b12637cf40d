# shellcheck shell=bash
# Follows identity.md with the tokens of a real API server, under RBAC. The nodes are plain processes.
# shellcheck source=tests/tests/system/packaging/part.sh
source "$(dirname "$0")/part.sh"
: "${binaries:?}"
trap '(($? == 0)) || tail -n 8 ./*.log' EXIT
export KUBECONFIG=$PWD/kubeconfig KUBECACHEDIR=$PWD/cache PATH=$binaries:$PWD/tools/bin:$PATH
export NO_PROXY='*' no_proxy='*'
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY

# As in a cluster, the issuer is a name, and its jwks_uri has the server's address.
ADDRESS=10.76.0.1
NAME=kubernetes.default.svc
ACCOUNT=/var/run/secrets/kubernetes.io/serviceaccount
ip address add $ADDRESS dev lo
printf '127.0.0.1 localhost\n%s %s\n' $ADDRESS $NAME >hosts
mount --bind hosts /etc/hosts

# The code block number $2 among those of identity.md that are marked $1.
block() {
    awk -v fence='```'"$1" -v wanted="$2" '
        $0 == "```" { inside = 0 }
        inside { print; found = 1 }
        $0 == fence { inside = ++count == wanted }
        END { if (!found) print "false" }
    ' "$checkout/crates/epochd/docs/operate/identity.md"
}

# Starts an API server that signs with the first of the given keys, and publishes all of them.
start_api_server() {
    kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certs --token-auth-file tokens.csv \
        --advertise-address $ADDRESS --secure-port 443 --service-cluster-ip-range 10.77.0.0/24 \
        --authorization-mode RBAC --service-account-issuer https://$NAME \
        --service-account-signing-key-file "$1" "${@/#/--service-account-key-file=}" &>>apiserver.log &
    api_server=$!
    await kubectl get --raw /readyz
}

stop() {
    kill -9 "$@"
    wait "$@" 2>/dev/null || true
}

start_nodes() {
    nodes=()
    for node in 1 2 3; do
        epochd serve --data-dir cluster/node$node 2>>node$node.log &
        nodes+=($!)
    done
    await epochctl whoami
}

token_of() { kubectl create token -n agents "$1" --audience "${2:-epochd-prod}"; }
renew_tokens() {
    token_of worker >new && mv new worker.token
    kubectl create token -n epochd default >$ACCOUNT/token
}
login() { epochctl --token-file <(echo "$1") whoami; }
base64url() { basenc --base64url --wrap 0 | tr -d =; }

# Prints worker.token after applying the jq filter $1 to its header and $2 to its claims. `openssl dgst $3...`
# signs the result.
altered() {
    local text decode='gsub("-"; "+") | gsub("_"; "/") | @base64d | fromjson'
    text=$(cut -d . -f 1 worker.token | jq -Rjc "$decode | $1" | base64url)
    text+=.$(cut -d . -f 2 worker.token | jq -Rjc "$decode | $2" | base64url)
    echo "$text.$(printf %s "$text" | openssl dgst -sha256 -binary "${@:3}" | base64url)"
}

# Checks that a rival that waits for longer than the TTL does not get the scope.
still_held() {
    refused WAIT_EXPIRED epochctl --token-file worker.token run reports/note --holder reports/rival \
        --ttl 20s --wait 22s -- true
}

step "the API server starts, and gives its keys to no stranger"
for key in first second; do openssl genrsa -out $key.key 2048; done
echo admin,admin,admin,system:masters >tokens.csv
etcd --data-dir etcd --unsafe-no-fsync &>etcd.log &
{
    kubectl config set-cluster test --server https://$NAME --certificate-authority certs/apiserver.crt
    kubectl config set-credentials test --token admin
    kubectl config set-context test --cluster test --user test
    kubectl config use-context test
} >/dev/null
start_api_server first.key
kubectl version
for namespace in agents epochd; do
    kubectl create namespace $namespace
    kubectl create serviceaccount -n $namespace default
done
kubectl create serviceaccount -n agents worker
epochd init --out cluster --operator ops >/dev/null
export EPOCHCTL_TOKEN_FILE=cluster/operator.token
start_nodes
refused --issuer-credentials epochctl identity put a --issuer https://$NAME --audience a --subject a \
    --principal a --issuer-ca certs/apiserver.crt
stop "${nodes[@]}"

step "identity.md lets a service account in"
ISSUER=https://$NAME
block yaml 1 | kubectl apply -f -
# Give the nodes what the chart and a kubelet would.
install -D certs/apiserver.crt $ACCOUNT/ca.crt
renew_tokens
export EPOCHD_ISSUER_CREDENTIALS=$ISSUER=$ACCOUNT
start_nodes
eval "$(block 'sh identity' 1)"
epochctl --token-file worker.token run reports/note --holder reports/1 --ttl 20s -- \
    sh -c 'touch working; while [ -e working ]; do sleep 0.2; done' &
worker=$!
await test -e working

step "wrong tokens are refused"
login "$(altered . . -sign first.key)" >/dev/null
refused "token's audience" login "$(token_of worker vault)"
refused "token's subject" login "$(token_of default)"
refused "token's issuer" login "$(altered . '.iss = "other"' -sign first.key)"
refused expired login "$(altered . '.exp = .iat - 10' -sign first.key)"
refused 'alg is "none"' login "$(altered '.alg = "none"' . | cut -d . -f 1,2)."
refused 'alg is "HS256"' login "$(altered '.alg = "HS256"' . -hmac "$(openssl pkey -in first.key -pubout)")"
session=$(epochctl --token-file worker.token session open --holder reports --ttl 1m -o json | jq -r .session_id)
grant=$(epochctl --token-file worker.token acquire reports/other --session "$session" -o json)
refused 'epoch certificate' login "$(jq -r .certificate <<<"$grant")"

step "a principal is built from a pod's claims"
epochctl identity put k8s --issuer https://$NAME --audience pods --subject 'system:serviceaccount:agents:*' \
    --claim /kubernetes.io/pod/name=worker \
    --principal 'k8s:{/kubernetes.io/namespace}:{/kubernetes.io/serviceaccount/name}'
bound=$(kubectl create token -n agents worker --audience pods --bound-object-kind Pod --bound-object-name worker)
login "$bound" | grep k8s:agents:worker
refused 'pod/name is missing' login "$(token_of worker pods)"

step "the lease outlasts a new token, the API server's outage, and a restart of all nodes"
renew_tokens
stop "$api_server" "${nodes[@]}"
start_nodes
still_held
epochctl identity list | grep 'Connection refused'

step "the lease outlasts a new key, and the withdrawal of the old one"
start_api_server second.key first.key
renew_tokens
login "$(<worker.token)" >/dev/null
login "$bound" >/dev/null
stop "$api_server"
start_api_server second.key
await refused 'not among the known keys' login "$bound"

step "identity.md changes to a key file"
eval "$(block 'sh identity' 2)"
still_held
rm working
wait $worker
same "$(cat node?.log | grep -c eyJ || true)" 0
