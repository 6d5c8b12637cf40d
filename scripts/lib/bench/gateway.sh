# shellcheck shell=bash
# Measures what the gateway costs: reads beside nginx as a bare proxy, writes on SQLite, and one client's latency.
# Starts its own cluster, and nginx as the upstream. The ledger is under TMPDIR: keep that on a real disk.
# Usage: scripts/bench --of gateway [ROUNDS [SECONDS]]
# It prints medians of ROUNDS (3), with SECONDS (5) for each measurement.
set -euo pipefail
rounds=${1:-3} seconds=${2:-5} connections=64
upstream=127.0.0.1:7730 proxy=127.0.0.1:7731 gateway=127.0.0.1:7732

fail() { echo "$*" >&2 && exit 1; }
epochd=$EPOCHD_BIN epochctl=$EPOCHCTL_BIN epoch_gateway=$EPOCH_GATEWAY_BIN
work=$(mktemp -d)
cd "$work"
trap 'jobs -pr | xargs -r kill; wait; rm -r "$work"' EXIT

# Runs a command in the background, and waits until its log contains the given text.
start() {
    "${@:3}" 2>"$1.log" &
    until grep -qs "$2" "$1.log"; do
        kill -0 $! 2>/dev/null || fail "$1 did not start: $(cat "$1.log")"
        sleep 0.1
    done
}

start_nginx() {
    cat >"$1.conf" <<CONF
daemon off; pid $1.pid; error_log stderr notice; worker_processes $2; events {}
http {
    access_log off; keepalive_requests 1000000000;
    $(printf '%s_temp_path temp; ' client_body proxy fastcgi uwsgi scgi)
    $3
}
CONF
    start "$1" 'start worker process' nginx -e stderr -p "$work" -c "$1.conf"
}

start_nginx upstream 1 "server { listen $upstream; default_type application/json; return 200 '{\"ok\":true}'; }"
start_nginx proxy "$(nproc)" "upstream api { server $upstream; keepalive $connections; keepalive_requests 1000000000; }
    server {
        listen $proxy reuseport;
        location / { proxy_pass http://api; proxy_http_version 1.1; proxy_set_header Connection ''; }
    }"
export EPOCHCTL_ENDPOINTS=127.0.0.1:7700
start cluster 'the cluster is ready' "$epochd" dev --client-port 7700 --peer-port 7710 --admin-port 7720
"$epoch_gateway" init --ledger "$work/ledger.db" >/dev/null
start gateway 'the gateway is listening' "$epoch_gateway" --listen $gateway --upstream http://$upstream \
    --scope '{path}' --ledger "$work/ledger.db" --pin "$("$epochctl" key pin --root epochd-data/root-key.json)"

session=$("$epochctl" session open --holder bench --ttl 1h -o json | jq -r .session_id)
for scope in $(seq $connections); do
    certificate=$("$epochctl" acquire "bench/$scope" --session "$session" -o json | jq -r .certificate)
    echo "$certificate" >>certificates
    curl -fsS --noproxy '*' -o /dev/null -X POST -H "Epoch-Certificate: $certificate" http://$gateway/.epoch/barrier
done

# wrk counts statuses from 400 on as errors. Nothing here answers 3xx.
cat >read.lua <<'LUA'
function done(summary, latency)
    local errors = summary.errors
    print("result", errors.connect + errors.read + errors.write + errors.status + errors.timeout,
        summary.requests * 1e6 / summary.duration, latency:percentile(50) / 1e3, summary.requests)
end
LUA
cat read.lua - >write.lua <<'LUA'
local certificates, count = {}, 0
for line in io.lines("certificates") do table.insert(certificates, line) end
local run = io.open("/proc/sys/kernel/random/uuid"):read()
math.randomseed(tonumber(run:sub(1, 8), 16))
function request()
    count = count + 1
    local scope = count % #certificates + 1
    -- The random start scatters the keys over the index, as UUIDs do.
    local key = string.format("%08x-%s-%d", math.random(2 ^ 31), run:sub(25), count)
    return wrk.format("POST", "/bench/" .. scope, {
        ["Epoch-Certificate"] = certificates[scope], ["Idempotency-Key"] = key,
        ["Content-Type"] = "application/json",
    }, '{"text":"' .. key .. '"}')
end
LUA

# Appends the rate, the median latency in ms and the number of answers to the file $1.
measure() {
    local errors figures
    wrk --threads 1 --script "$2.lua" --connections "$3" --duration "$seconds" --timeout 10 "http://$4/bench/1" >wrk.log
    read -r _ errors figures < <(grep ^result wrk.log)
    [[ $errors == 0 ]] || fail "$1: not every answer was 2xx: $(cat wrk.log && tail -5 gateway.log)"
    echo "$figures" >>"$1"
}

# Prints the median time in ms to overwrite and flush one page beside the ledger.
probe_flush() {
    python3 - <<'PYTHON'
import os, statistics, timeit
file = os.open("probe", os.O_CREAT | os.O_WRONLY)
flush = lambda: (os.pwrite(file, b"x" * 4096, 0), os.fdatasync(file))
print(statistics.median(timeit.repeat(flush, number=1, repeat=300)) * 1000)
PYTHON
}

# median FORMAT EXPRESSION FILE...: joins the files' lines side by side, and prints the median of an awk
# expression over the joined lines.
median() {
    paste "${@:3}" | awk "{ print $2 }" | sort -g |
        awk -v format="$1" '{ all[NR] = $1 } END { printf format, all[int((NR + 1) / 2)] }'
}

for _ in $(seq "$rounds"); do
    measure nginx-reads read $connections $proxy
    measure reads read $connections $gateway
    measure writes write $connections $gateway
    measure direct write 1 $upstream
    measure single write 1 $gateway
    probe_flush >>flush
done
echo "reads, $connections connections: $(median %d '$1' reads) a second; nginx $(median %d '$1' nginx-reads);" \
    "ratio $(median %.2f '$1 / $4' reads nginx-reads)"
echo "writes, $connections connections and scopes: $(median %d '$1' writes) a second"
echo "one client's write: $(median %.3f '$2' single) ms; direct $(median %.3f '$2' direct) ms;" \
    "fdatasync $(median %.3f '$1' flush) ms;" \
    "added beyond two flushes $(median %.3f '$2 - $5 - 2 * $7' single direct flush) ms"

written() { awk '{ sum += $3 } END { printf "%d", sum }' writes single; }
forwarded=$(curl -fsS --noproxy '*' http://$gateway/.epoch/metrics |
    awk '$1 == "epoch_gateway_writes_total{result=\"done\"}" { print $2 }')
((forwarded >= $(written))) || fail "only $forwarded of $(written) writes were forwarded"
