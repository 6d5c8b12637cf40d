# shellcheck shell=bash
# The common start of each part of tests/scripts/installation.sh. A part runs as process 1 of its own namespaces.
set -Eeuo pipefail
trap 'echo "FAILED at ${BASH_SOURCE[0]##*/}:$LINENO: $BASH_COMMAND" >&2' ERR
(($$ == 1)) || { echo "run this through scripts/test long-packages long-chart" >&2 && exit 2; }
: "${checkout:?}"

ip link set lo up
mount -t tmpfs tmpfs /run
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup

step() { echo "== $*"; }

# The code block number $2 among those marked `sh $1` on the page $3, by default install.md.
# With $4, only the blocks under that heading count.
printed() {
    awk -v fence='```sh '"$1" -v wanted="$2" -v section="${4:-}" '
        /^## / { heading = substr($0, 4) }
        $0 == "```" { inside = 0 }
        inside { print; found = 1 }
        $0 == fence && (section == "" || section == heading) { inside = ++count == wanted }
        END { if (!found) print "echo the page lacks this block >&2; false" }
    ' "$checkout/crates/epochd/docs/${3:-start/install.md}"
}

# Polls a command until it succeeds. The time limit is far above what anything needs, so reaching it means a
# hang.
await() {
    local ends=$((SECONDS + 120))
    until "$@" &>/dev/null; do
        ((SECONDS < ends)) || { echo "gave up waiting for: $*" >&2 && "$@" && return; } || return
        sleep 0.2
    done
}

same() {
    [[ -n $1 && $1 == "$2" ]] || { echo "expected '$2', found '$1'" >&2 && return 1; }
}

# Runs a command that must fail, with a message that contains $1.
refused() {
    local output
    if output=$("${@:2}" 2>&1) || [[ $output != *"$1"* ]]; then
        echo "expected a failure with '$1', found: $output" >&2
        return 1
    fi
}

# The functions below use the part's own function `ctl`, which runs epochctl.
member_ids() { ctl member list -o json | jq -r '[.members[].id] | sort | join(",")'; }

write_data() {
    session=$(ctl session open --holder ops --ttl 1h -o json | jq -r .session_id)
    epoch=$(ctl acquire kept --session "$session" -o json | jq -r .epoch)
    ctl record put kept 'the record' --session "$session" --epoch "$epoch" >/dev/null
}

# Checks that the record exists, and that the session still holds its grant at the same epoch.
check_data() {
    await ctl status
    same "$(ctl record get kept)" 'the record'
    same "$(ctl get kept -o json | jq -r .epoch)" "$epoch"
    ctl certify kept --session "$session" --epoch "$epoch" >/dev/null
}
