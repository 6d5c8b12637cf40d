# shellcheck shell=bash
# shellcheck disable=SC2034 # The page reads NODES, DATA_DIR and DROP.
# Rehearses operate/runbook.md on three local nodes: causes each incident, runs the page's commands, and
# checks their effect. rehearsal.rs replaces each PAGE line with the page's next `sh` block.

CLIENT=(- 127.0.0.1:7600 127.0.0.1:7601 127.0.0.1:7602)
PEER=(- 127.0.0.1:7610 127.0.0.1:7611 127.0.0.1:7612)
ADMIN=(- 127.0.0.1:7620 127.0.0.1:7621 127.0.0.1:7622)
NODES=${CLIENT[*]:1}

start() {
    for n in "$@"; do
        epochd serve --data-dir "host$n" --client-listen "${CLIENT[n]}" --peer-listen "${PEER[n]}" \
            --admin-listen "${ADMIN[n]}" 2>>"host$n.log" &
        PID[n]=$!
    done
}

stop() {
    for n in "$@"; do
        kill "${PID[n]}"
        wait "${PID[n]}"
    done
}

# Runs `epochctl $2...`, and fails unless its JSON output meets the jq condition $1.
expect() { epochctl "${@:2}" -o json | jq -e "$1"; }

as_worker() { epochctl run jobs/1 --holder agent --ttl 10s --token-file keys/worker-agent.token "$@"; }

EPOCHD_TICKET=$(epochctl cluster ticket --keys keys)
export EPOCHD_TICKET EPOCHCTL_CA=keys/client-ca.pem EPOCHCTL_TOKEN_FILE=keys/operator.token
start 1 2 3
env -u EPOCHCTL_CA -u EPOCHCTL_TOKEN_FILE epochctl cluster form --keys keys --worker agent=jobs/ "${CLIENT[@]:1}"
epochctl permission grant ops --prefix jobs/ --verbs acquire

# PAGE: epochctl status

# The disk of node 3 is lost. A node with a new id must take its place, and its key must leave the bundle.
stop 3
rm -r host3
start 3
# PAGE: epochctl cluster form --keys keys --replace
expect '[.members[].id] | sort == [1, 2, 4]' member list
expect '[.keys[].node] | sort == [1, 2, 4]' key list

# A stopped node's folder passes the inspection, and the node still starts from it.
stop 3
DATA_DIR=host3
# PAGE: epochd inspect
start 3
until epochctl status --endpoints "${CLIENT[3]}" &>/dev/null; do sleep 0.2; done

# Clearing old records spares a new one.
session=$(epochctl session open --holder ops --ttl 5m -o json | jq -r .session_id)
epoch=$(epochctl acquire jobs/1 --session "$session" -o json | jq .epoch)
epochctl record put jobs/1 kept --session "$session" --epoch "$epoch"
epochctl session close "$session"
# PAGE: epochctl record list
epochctl record get jobs/1 | grep kept

# PAGE: epochctl statement make

# The revoke yields a certificate that can raise a restored resource's fence.
# PAGE: epochctl revoke
epochctl verify @barrier.jwt --scope reports/note --pin "$(epochctl key pin --root keys/root-key.json)"

# Two of the three nodes are lost. The last one gives a backup while it runs, and another from its folder.
stop 2 3
# PAGE: epochctl backup save --stale
epochctl backup status stale.backup
stop 1
DATA_DIR=host1
# PAGE: epochd backup

DROP=--drop-tokens=operators
# PAGE: epochd restore
rm -r host1 host2 host3
mv restored/node1 host1
mv restored/node2 host2
# Host 3 runs node 4 since the replacement.
mv restored/node4 host3
start 1 2 3
# PAGE: epochctl cluster form --keys keys $NODES

# The restored cluster grants to the old worker, and has the old record.
as_worker -- true
epochctl record get jobs/1 | grep kept

# The keys folder has the restored cluster's peer CA, so it can still replace a node.
stop 2
rm -r host2
start 2
epochctl cluster form --keys keys --replace "${CLIENT[@]:1}"
as_worker -- true
stop 1 2 3
