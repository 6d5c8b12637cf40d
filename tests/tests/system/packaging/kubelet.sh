# shellcheck shell=bash
# Takes the place of the scheduler, the kubelet and cluster DNS. Each pod gets a network namespace, and
# runc runs its containers as the API server describes them.
# bundles/TAG has the unpacked image epochd:TAG.

NETWORK=10.76.0
SERVER=https://127.0.0.1:6443
ADMIN_TOKEN='admin'

api() {
    curl -fs --cacert certs/apiserver.crt -H "Authorization: Bearer $ADMIN_TOKEN" \
        "$SERVER/api/v1/namespaces/epochd/$1" "${@:2}"
}

# Only the addresses that the Service publishes get a name.
serve_names() {
    local names
    while sleep 1; do
        names=$(api endpoints/epochd |
            jq -r '.subsets[]?.addresses[]? | "\(.ip) \(.hostname).epochd.epochd.svc"') || continue
        [[ $names == "$(<hosts)" ]] || echo "$names" >hosts
    done
}

# Starts the container at the jq path $1 of $pod in the background. Sets $container and $process.
start_container() {
    local spec bundle
    spec=$(jq "$1" <<<"$pod")
    container=$name-$(jq -r .name <<<"$spec")
    bundle=$PWD/bundles/$(jq -r '.image | ltrimstr("epochd:")' <<<"$spec")
    mkdir -p "containers/$container"
    jq --argjson pod "$pod" --argjson spec "$spec" --argjson volumes "$volumes" \
        --arg root "$bundle/rootfs" --arg hosts "$PWD/hosts" '
        def bind($from; $to; $mode): {type: "bind", source: $from, destination: $to, options: ["bind", $mode]};
        .root = {path: $root, readonly: $spec.securityContext.readOnlyRootFilesystem}
        | .process += {
            terminal: false, capabilities: {}, noNewPrivileges: true,
            args: ($spec.command + $spec.args),
            user: ($pod.spec.securityContext | {uid: .runAsUser, gid: .runAsGroup})
        }
        | .process.env += [$spec.env[]? | "\(.name)=\(.value)"]
        | .mounts += [bind($hosts; "/etc/hosts"; "ro")]
            + [$spec.volumeMounts[] | bind($volumes[.name]; .mountPath; if .readOnly then "ro" else "rw" end)]
        | (.linux.namespaces[] | select(.type == "network")).path = "/run/netns/\($pod.metadata.name)"
    ' "$bundle/config.json" >"containers/$container/config.json"
    runc run --bundle "containers/$container" "$container" </dev/null &>>"$container.log" &
    process=$!
}

# Prepares the volumes of $pod, and sets $volumes. A new claim gets a new, empty folder.
mount_volumes() {
    local claim data secret key group
    claim=$(jq -r '.spec.volumes[] | select(.name == "data").persistentVolumeClaim.claimName' <<<"$pod")
    claim=$(api "persistentvolumeclaims/$claim" | jq -er '.metadata | select(.deletionTimestamp | not).uid') ||
        return
    secret=$(api "secrets/$(jq -r '.spec.volumes[].secret.secretName // empty' <<<"$pod")") || return
    group=$(jq .spec.securityContext.fsGroup <<<"$pod")
    data=$PWD/volumes/$claim
    install -d -g "$group" -m 2770 "$data" "$data/lost+found" "volumes/$name-tls"
    for key in $(jq -r '.data | keys[]' <<<"$secret"); do
        jq -r --arg key "$key" '.data[$key] | @base64d' <<<"$secret" |
            install -g "$group" -m "$(printf %o "$(jq '.spec.volumes[].secret.defaultMode // empty' <<<"$pod")")" \
                /dev/stdin "volumes/$name-tls/$key"
    done
    volumes=$(jq -n --arg data "$data" --arg tls "$PWD/volumes/$name-tls" '{$data, $tls}')
}

# Runs the probe $1 of $pod. As in the kubelet, certificates are not verified.
probe() {
    curl -fsk -o /dev/null --max-time 5 "$(jq -r --arg probe "$1" --arg ip "$ip" '
        .spec.containers[0] | .[$probe].httpGet as $get | (.ports[] | select(.name == $get.port)) as $port
        | "\($get.scheme)://\($ip):\($port.containerPort)\($get.path)"' <<<"$pod")"
}

report() {
    api "pods/$name/status" -o /dev/null -X PATCH -H 'Content-Type: application/merge-patch+json' -d "$(
        jq -n --arg uid "$uid" --arg phase "$1" --arg status "$2" --arg ip "$ip" '{
            metadata: {$uid},
            status: {$phase, podIP: $ip, podIPs: [{$ip}],
                conditions: [{type: "Ready", $status, lastTransitionTime: (now | todate)}]}}'
    )"
}

is_wanted() {
    [[ $(api "pods/$name" | jq -r '.metadata | select(.deletionTimestamp | not).uid') == "$uid" ]]
}

schedule() {
    api "pods/$name/binding" -o /dev/null -H 'Content-Type: application/json' -d "$(
        jq -n --arg name "$name" '{apiVersion: "v1", kind: "Binding", metadata: {$name}, target: {$name}}'
    )"
}

# Stops the container if it still runs, and notes its exit code.
end_container() {
    local code=0
    runc kill "$container" TERM 2>/dev/null
    wait "$process" || code=$?
    echo "$container $code" >>exits
    return $code
}

# Runs each pod that ever has the name epochd-$1.
run_pods() {
    local name=epochd-$1 ip=$NETWORK.1$1 pod uid volumes container process ready reported
    ip netns add "$name"
    ip link add "$name" master pods up type veth peer name eth0 netns "$name"
    ip -n "$name" address add "$ip/24" dev eth0
    ip -n "$name" link set eth0 up
    ip -n "$name" link set lo up
    set +e
    trap - ERR
    while sleep 1; do
        pod=$(api "pods/$name") || continue
        uid=$(jq -r .metadata.uid <<<"$pod")
        if ! is_wanted; then
            api "pods/$name?gracePeriodSeconds=0" -o /dev/null -X DELETE
            continue
        fi
        mount_volumes || continue
        schedule
        report Pending False
        start_container '.spec.initContainers[0]'
        while kill -0 "$process" 2>/dev/null && is_wanted; do sleep 1; done
        end_container || continue
        start_container '.spec.containers[0]'
        reported=''
        while kill -0 "$process" 2>/dev/null && is_wanted; do
            ready=False
            probe startupProbe && probe livenessProbe && probe readinessProbe && ready=True
            [[ $ready == "$reported" ]] || { report Running $ready && reported=$ready; }
            sleep 1
        done
        end_container
    done
}

start_kubelet() {
    ip link add pods up type bridge
    ip address add $NETWORK.1/24 dev pods
    touch hosts
    serve_names &
    for ordinal in 0 1 2; do run_pods $ordinal & done
}

# The real kubectl, except that `exec` goes to runc, and that a rollout which hangs is a failure.
kubectl() {
    if [[ $1 != exec ]]; then
        timeout 3m kubectl "$@"
        return
    fi
    local pod container input=/dev/null
    while shift && [[ $1 != -- ]]; do
        case $1 in
        -n) shift ;;
        -c) container=$2 && shift ;;
        -i) input=- ;;
        *) pod=$1 ;;
        esac
    done
    cat $input | runc exec "$pod-$container" "${@:2}"
}
