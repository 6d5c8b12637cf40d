# shellcheck shell=bash
# shellcheck disable=SC2034 # The page reads NODES and DATA_DIR.
# Rehearses operate/runbook.md on three local nodes: causes each incident, runs the page's commands, and
# checks their effect. rehearsal.rs replaces each RUNBOOK line with the page's next `sh` block.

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

EPOCHD_TICKET=$(epochctl cluster ticket --keys keys)
export EPOCHD_TICKET EPOCHCTL_CA=keys/client-ca.pem EPOCHCTL_TOKEN_FILE=keys/operator.token
start 1 2 3
env -u EPOCHCTL_CA -u EPOCHCTL_TOKEN_FILE epochctl cluster form --keys keys "${CLIENT[@]:1}"
epochctl permission grant ops --prefix jobs/ --verbs acquire

# RUNBOOK: epochctl status

# Node 3 loses its disk. A node with a new id must take its place.
stop 3
rm -r host3
start 3
# RUNBOOK: epochctl cluster form --keys keys --replace
expect '[.members[].id] | sort == [1, 2, 4]' member list

# A stopped node's folder passes the inspection, and the node still starts from it.
stop 3
DATA_DIR=host3
# RUNBOOK: epochd inspect
start 3
until epochctl status --endpoints "${CLIENT[3]}" &>/dev/null; do sleep 0.2; done

# Clearing old records spares a new one.
session=$(epochctl session open --holder ops --ttl 5m -o json | jq -r .session_id)
epoch=$(epochctl acquire jobs/1 --session "$session" -o json | jq .epoch)
epochctl record put jobs/1 kept --session "$session" --epoch "$epoch"
epochctl session close "$session"
# RUNBOOK: epochctl record list
epochctl record get jobs/1 | grep kept

# RUNBOOK: epochctl statement make

# The revoke yields a certificate that can raise a restored resource's fence.
# RUNBOOK: epochctl revoke
epochctl verify @barrier.jwt --scope reports/note --pin "$(epochctl key pin --root keys/root-key.json)"

# Two of the three nodes are lost. The last one gives a backup while it runs, and another from its folder.
stop 2 3
# RUNBOOK: epochctl backup save --stale
epochctl backup status stale.backup
stop 1
DATA_DIR=host1
# RUNBOOK: epochd backup

# The restored cluster has the old record, and grants again. Host 3 runs node 4 since the replacement.
# RUNBOOK: epochd restore
rm -r host1 host2 host3
mv restored/node1 host1
mv restored/node2 host2
mv restored/node4 host3
start 1 2 3
# RUNBOOK: epochctl cluster form --keys keys $NODES
epochctl record get jobs/1 | grep kept
epochctl run jobs/1 --holder ops --ttl 10s -- true
stop 1 2 3
