# shellcheck shell=bash
# Runs every procedure of kubernetes.md with the packaged chart.
# shellcheck source=tests/tests/system/packaging/control-plane.sh
source "$(dirname "$0")/control-plane.sh"
cp new/*-chart.tgz .
export REPOSITORY=epochd IMAGE=epochd:new DROP=--drop-tokens=operators
HOLDERS=20
NODE_PODS='[.items[] | select(.metadata.labels["app.kubernetes.io/name"] == "epochd")]'

worker_gets_a_grant() {
    kubectl delete -n epochd pod/worker --ignore-not-found
    follow 'Connect a worker'
}

# Starts a pod like the page's worker, but with many holders, which start in turn. The pod logs a line if a
# holder ends.
start_holders() {
    local script
    script="for n in $(seq -s ' ' $HOLDERS); do
        { epochctl run jobs/held/\$n --holder worker --ttl 10s -- sh -c 'mkdir \$0; sleep 1d' /tmp/\$n; echo ended; } &
        until [ -d /tmp/\$n ]; do sleep 0.1; done
    done; wait"
    field pod/worker . | jq --arg script "$script" '.metadata = {name: "holders"}
        | .spec.terminationGracePeriodSeconds = 1 | .spec.containers[0].command = ["sh", "-c", $script]' |
        kubectl create -n epochd -f -
    await all_hold
    first_epochs=$(held_epochs)
}
held_epochs() { ctl list --prefix jobs/held/ -o json | jq '.. | .epoch? // empty'; }
all_hold() { same "$(held_epochs | wc -l)" $HOLDERS; }
no_holder_is_lost() {
    same "$(held_epochs)" "$first_epochs"
    same "$(grep -c '^ended' logs/holders-worker.log || true)" 0
}

lose_volumes() { kubectl delete -n epochd "${@/#/pvc/data-epochd-}" "${@/#/pod/epochd-}"; }
is_waiting() { kubectl exec -n epochd "epochd-$1" -- sh -c 'cd /var/lib/epochd && [ -d waiting -a ! -e seed.json ]'; }
secret_versions() { field secrets '.items[] | select(.type == "Opaque").metadata.resourceVersion'; }
# After two replacements, the pods are unready until a second key signs, which takes 10 minutes.
upgrade() { helm upgrade epochd ./epochd-*-chart.tgz -n epochd --reset-then-reuse-values --timeout 15m "$@"; }
may() { kubectl auth can-i -n epochd --as "system:serviceaccount:epochd:$1" "${@:2}" || true; }

# Checks that the replacing Job fails without a second try, advises a restore, and leaves the given pods
# empty.
nothing_is_formed() {
    local ordinal before
    before=$(secret_versions)
    if follow 'Replace a node'; then return 1; fi
    await has "${JOB:?}" '.status.conditions[] | select(.type == "Failed").reason' PodFailurePolicy
    kubectl logs -n epochd "$JOB" | grep 'epochd restore' >/dev/null
    for ordinal; do await is_waiting "$ordinal"; done
    same "$(secret_versions)" "$before"
}

restore() {
    local peer_ca
    peer_ca=$(secret keys peer-ca.pem)
    follow 'Restore a backup' 3
    test "$(secret keys peer-ca.pem)" != "$peer_ca"
    same "$(kubectl exec -n epochd epochd-0 -- cat /var/lib/epochd/tls/peer-ca.pem)" "$(secret keys peer-ca.pem)"
    same "$(ctl record get kept)" 'the record'
    same "$(ctl key pin)" "$pin"
    worker_gets_a_grant
    rm last.backup
}

has_backup_after() {
    local newest
    newest=$(kubectl exec -n epochd epochd-0 -- ls /var/lib/epochd-backups | grep backup | tail -n 1)
    [[ $newest > epochd-$1 ]]
}

# Prints the uids of the nodes' pods, except that of the pod number $1.
other_pods() { field pods "$NODE_PODS | map(select(.metadata.name != \"epochd-$1\").metadata.uid) | join(\" \")"; }
all_are_ready() { has pods "$NODE_PODS | map(.status.conditions[] | select(.type == \"Ready\").status) | add" TrueTrueTrue; }
# Checks which pods have the StatefulSet's current template. $1 has their numbers, such as 02, or is "-".
are_current() {
    local revision
    revision=$(field statefulset/epochd .status.updateRevision)
    has pods "$NODE_PODS | map(.metadata | select(.labels[\"controller-revision-hash\"] == \"$revision\").name[-1:]) | add // \"-\"" "$1"
}

# Leaves the pod number $1 without a host. Jobs can still run on the hosts of the other pods.
take_down() {
    local hosts
    kubectl cordon --selector kubernetes.io/hostname >/dev/null
    mapfile -t hosts < <(field pods "$NODE_PODS | .[] | select(.metadata.name != \"epochd-$1\").spec.nodeName // empty")
    kubectl uncordon "${hosts[@]}" >/dev/null
    kubectl delete -n epochd "pod/epochd-$1"
}

# Deletes the namespace, and follows the page. With the argument `ca`, the operator has kept the clients' CA.
namespace_comes_back() {
    rm -f client-ca.pem client-ca-key.pem
    follow 'What to keep'
    secret worker-worker worker-worker.token >old.token
    kubectl delete namespace epochd
    follow Install
    if [[ ${1:-} == ca ]]; then follow 'If the namespace is lost'; else secret ca client-ca.pem >client-ca.pem; fi
    follow 'If the namespace is lost' 2
    restore
    refused NotFound kubectl get -n epochd secret/epochd-root-key
    from_outside --ca client-ca.pem --token-file old.token run jobs/old --holder worker --ttl 10s -- true
}

# Runs epochctl against the Service, as a client in another namespace would.
from_outside() {
    unshare --mount sh -c 'mount --bind hosts /etc/hosts && exec "$@"' - \
        epochctl --endpoints epochd-client.epochd.svc:7600 "$@"
}

step "helm install alone gives a cluster that grants, in three zones"
await refused 'violates PodSecurity' kubectl run unrestricted --image $IMAGE
follow Install
kubectl get -n epochd secret/epochd-worker-worker
worker_gets_a_grant
has pods "$NODE_PODS | map(.spec.nodeName[:1]) | sort | add" abc
follow 'Run epochctl' 1
follow 'Run epochctl' 2
pin=$(ctl key pin)
ctl permission grant ops --all --verbs acquire,read,operate
write_data

step "nodes see only the ticket, Jobs only their Secrets, and logs no secret"
has pods "$NODE_PODS | map(.spec.volumes[] | .secret.secretName // .projected // empty) | unique[]" epochd-ticket
has secret/epochd-ticket '.data | keys[]' ticket
same "$(may epochd get secret/epochd-keys)" no
same "$(may epochd-form get secret/epochd-keys)" yes
for verb in get list patch delete; do same "$(may epochd-form $verb secrets)" no; done
same "$(cat logs/*.log | grep -cF -e "$(secret ticket ticket)" -e "$(secret operator operator.token)" || true)" 0

step "the root key goes offline"
follow 'Take the root key offline'

step "helm upgrade restarts each node once, and loses no holder"
start_holders
before=$(secret_versions)
"$checkout/scripts/package" --binaries "$binaries" --version 9.0.0 --out . chart
rm "$(basename new/*-chart.tgz)"
ln -s new bundles/9.0.0
follow Upgrade
same "$(grep -- '-epochd ' exits | paste -sd ,)" 'epochd-2-epochd 0,epochd-1-epochd 0,epochd-0-epochd 0'
same "$(secret_versions)" "$before"
no_holder_is_lost
refused 'second cluster' upgrade --set fullnameOverride=other

step "one command heals a lost volume, and again right after"
for ordinal in 2 0; do
    lose_volumes $ordinal
    follow 'Replace a node'
done
same "$(member_ids)" 2,4,5
no_holder_is_lost
check_data

step "replacing stays off, and the budget protects the other two nodes"
lose_volumes 2
await is_waiting 2
await has pdb/epochd .status.disruptionsAllowed 0
has cronjob/epochd-replace .spec.suspend true
refused --replace upgrade
is_waiting 2

step "with a schedule, nobody has to heal"
upgrade --no-hooks --set 'forming.replaceSchedule=* * * * *' >/dev/null
await has cronjob/epochd-replace '.status | .lastScheduleTime and .lastSuccessfulTime >= .lastScheduleTime' true
upgrade --wait --set forming.replaceSchedule= >/dev/null
same "$(member_ids)" 2,5,6

step "the cluster grows to five, and shrinks only by removed members"
follow 'Change the number of nodes' 1
same "$(member_ids)" 2,5,6,7,8
refused 'is a member, and is not listed' upgrade --set replicas=3
take_down 3
take_down 4
refused 'is a member, and is not listed' upgrade --set replicas=3
has statefulset/epochd .spec.replicas 5
kubectl uncordon --selector kubernetes.io/hostname >/dev/null
await has statefulset/epochd .status.readyReplicas 5
follow 'Change the number of nodes' 2
same "$(member_ids)" 2,5,6
no_holder_is_lost
kubectl delete -n epochd pod/holders

step "the cluster outlasts an uninstall"
follow Uninstall 1
await has pods "$NODE_PODS | length" 0
issuer=https://$GATEWAY:6443
helm install epochd ./epochd-*-chart.tgz -n epochd --wait >/dev/null \
    --set "image.repository=epochd,backups.interval=5s,serviceAccountIssuer=$issuer"
check_data
refused NotFound kubectl get -n epochd secret/epochd-root-key

step "an upgrade adds a worker"
upgrade --set-json 'workers=[{"name": "worker", "prefix": "jobs/"}, {"name": "team-b", "prefix": "*"}]' >/dev/null
has secret/epochd-worker-team-b '.data | keys[]' worker-team-b.token

step "a service account logs in"
ctl identity put pods --issuer "$issuer" --audience epochd --subject 'system:serviceaccount:epochd:*' --principal pod
kubectl create token -n epochd default --audience epochd >pod.token
from_outside --ca <(secret ca client-ca.pem) --token-file pod.token whoami | grep pod

step "with two volumes lost, nothing is formed, and the survivor's state is restored"
lose_volumes 1 2
nothing_is_formed 1 2
follow 'Restore a backup' 1
restore

step "with all volumes lost, nothing is formed, and a scheduled backup is restored"
await has_backup_after "$(date -u +%Y%m%dT%H%M%SZ)"
lose_volumes 0 1 2
nothing_is_formed 0 1 2
refused 'epochd restore' upgrade
follow 'Restore a backup' 2
restore

step "the restored cluster heals too"
lose_volumes 1
follow 'Replace a node'
upgrade --wait >/dev/null

step "a deleted namespace comes back from a backup and the root key, and the clients' CA if it was kept"
namespace_comes_back
namespace_comes_back ca

step "a Job replaces both CAs"
peer_ca=$(secret keys peer-ca.pem)
follow 'Certificates and monitoring' 1
test "$(secret keys peer-ca.pem)" != "$peer_ca"
secret ca client-ca.pem >both.pem
follow 'Certificates and monitoring' 2
from_outside --ca both.pem --token-file old.token whoami
refused certificate from_outside --ca client-ca.pem --token-file old.token whoami

step "without its volumes and Secrets, the cluster is gone"
follow Uninstall 1
follow Uninstall 2
follow Install
new_pin=$(ctl key pin)
test "$new_pin" != "$pin"
worker_gets_a_grant

step "an upgrade with any one pod down stops no ready pod"
for ordinal in 0 1 2; do
    # Let the pods settle, so that only the pod that is down can hold the upgrade back.
    await has statefulset/epochd .status.availableReplicas 3
    take_down $ordinal
    ready=$(other_pods $ordinal)
    refused "epochd-$ordinal is not ready" upgrade --wait --set "forming.waitSeconds=8,podAnnotations.round=r$ordinal"
    same "$(other_pods $ordinal)" "$ready"
    are_current $ordinal
    worker_gets_a_grant
    kubectl uncordon --selector kubernetes.io/hostname >/dev/null
    await all_are_ready
done

step "without an answer from the cluster, no pod stops"
secret operator operator.token >operator.token
mkdir wrong && echo wrong-token >wrong/operator.token
put operator wrong/operator.token
ready=$(other_pods none)
await has statefulset/epochd .status.availableReplicas 3
refused 'the cluster gives no answer' job restart
same "$(other_pods none)" "$ready"
put operator operator.token

step "the upgrade ends once all pods are back, with the steps of identity.md"
upgrade --no-hooks --set forming.waitSeconds=600 >/dev/null
eval "$(printed kubernetes 1 operate/identity.md)" >/dev/null
are_current 012
ctl identity put pods --issuer "$ISSUER" --audience epochd --subject 'system:serviceaccount:epochd:*' --principal pod

step "a wrong value breaks only one pod, and a rollback mends it"
await has statefulset/epochd .status.availableReplicas 3
ready=$(other_pods 2)
refused 'epochd-2 is not ready' upgrade --set-json 'extraEnv=[{"name": "EPOCHD_ALLOW_PLAINTEXT", "value": "perhaps"}]' \
    --set forming.waitSeconds=20
helm rollback epochd -n epochd --wait
same "$(other_pods 2)" "$ready"
are_current 012
worker_gets_a_grant

step "a cluster of one node restarts too"
follow Uninstall 1
follow Uninstall 2
helm install epochd ./epochd-*-chart.tgz -n epochd --wait --set image.repository=epochd,replicas=1 >/dev/null
follow Upgrade 2
are_current 0
worker_gets_a_grant
