# shellcheck shell=bash
# Measures what fencing costs a git push and a 1 GiB upload, alternating with unfenced ones. Starts its own
# cluster, git servers and SeaweedFS. Needs GNU time.
# Arguments: rounds of pushes (41) and of uploads (5).
# With `files`, it measures only folders of small files. Arguments: rounds (3), and the most files (15000).
set -euo pipefail

PATH=$EPOCHD_STORES_BIN:$PATH
hash weed rclone
work=$(mktemp -d)
cd "$work"
trap '{ jobs -p | xargs -r kill -9; wait; } 2>/dev/null; rm -rf "$work"' EXIT
unset "${!AWS_@}"
export EPOCHCTL_ENDPOINTS=127.0.0.1:7700 EPOCH_SCOPE=bench EPOCH_{CERT_FILE=$work/jwt,BUNDLE_FILE=$work/bundles}
export GIT_CONFIG_GLOBAL=/dev/null GIT_{AUTHOR,COMMITTER}_{NAME=bench,EMAIL=bench@example.com}
export AWS_{ACCESS_KEY_ID=bench,SECRET_ACCESS_KEY=bench,EC2_METADATA_DISABLED=true,ENDPOINT_URL=http://127.0.0.1:7743}
export RCLONE_{CONFIG=/dev/null,S3_PROVIDER=SeaweedFS,S3_ENV_AUTH=true,S3_ENDPOINT=$AWS_ENDPOINT_URL}

epochd dev --client-port 7700 --peer-port 7710 --admin-port 7720 2>dev.log &
until grep -qs 'the cluster is ready' dev.log; do kill -0 $!; sleep 0.1; done
epochctl key bundle >bundles

new_grant() {
    epochctl run bench --holder bench --ttl 10s -- sh -c 'cat "$EPOCH_CERT_FILE"' >"$work/jwt"
}
# timed ROW COMMAND…: runs the command, and records its microseconds under ROW.
timed() {
    local start=${EPOCHREALTIME/[.,]/}
    "${@:2}" >/dev/null
    echo $((${EPOCHREALTIME/[.,]/} - start)) >>"$work/$1.times"
}
# report TITLE ROW…: prints each row's median and range, and its ratio to the first row.
report() {
    local base row
    base=$(jq -s 'sort | .[length / 2 | floor]' "$work/$2.times")
    for row in "${@:2}"; do
        sort -n "$work/$row.times" | awk -v name="$1, $row" -v base="$base" '{ all[NR] = $1 / 1e3 } END {
            median = all[int(NR / 2) + 1]
            printf "%-38s %8.1f ms (%.1f to %.1f)  %.2f times\n", name, median, all[1], all[NR], median * 1e3 / base }'
        rm "$work/$row.times"
    done
}
push() {
    head -c 4096 /dev/urandom >file && git add file && git commit -qm change
    timed "$@" push -q origin main
}
start_seaweedfs() {
    mkdir seaweed
    weed server -dir=seaweed -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=1024 \
        -volume.max=30 -master.port=7740 -volume.port=7741 -filer.port=7742 -s3 -s3.port=7743 -s3.port.iceberg=0 &>weed.log &
    until rclone -q copyto jwt :s3:bench/ready 2>/dev/null; do kill -0 $!; sleep 1; done
}
# small_files TITLE URL ROUNDS MOST: stores and reads folders of 150, 1500, … files of 1 kB, each in a new store.
small_files() {
    local count round url sizes=() pointers=()
    for ((count = 150; count <= $4; count *= 10)); do
        sizes+=("$count")
        [[ -d in-$count ]] || { mkdir "in-$count" && head -c "${count}000" /dev/urandom | split -b 1000 -a 6 - "in-$count/"; }
    done
    for round in $(seq "$3"); do
        for count in "${sizes[@]}"; do
            url=$2/$round-$count
            [[ $url != file://* ]] || mkdir -p "${url#file://}"
            new_grant && sync
            timed "put $count" epochctl object put "$url" in "in-$count" --recursive
            timed "get $count" epochctl object get "$url" in "out-$1-$round-$count" --recursive
            ((round == 1)) || continue
            diff -r "in-$count" "out-$1-1-$count"
            # Each revision writes the pointer once. So at revision 1, the pointer's size is all that was
            # written to it, apart from a placeholder.
            pointers+=("$(printf '%-38s %8s bytes, revision %s' "$1, pointer of $count" \
                "$(rclone -q cat --include pointer.json "$(sed 's|^file://||; s|^s3://|:s3:|' <<<"$url")" | wc -c)" \
                "$(epochctl -o json object list "$url" none | jq .revision)")")
        done
    done
    report "$1" "${sizes[@]/#/put }"
    report "$1" "${sizes[@]/#/get }"
    printf '%s\n' "${pointers[@]}"
}

if [[ ${1:-} == files ]]; then
    rounds=${2:-3} most=${3:-15000}
    small_files folder "file://$work/stores" "$rounds" "$most"
    start_seaweedfs
    # A new SeaweedFS stalls while it creates its volumes.
    rclone -q copy in-150 :s3:bench/warm
    # SeaweedFS gets only a tenth of the files, because each file takes a request.
    small_files SeaweedFS s3://bench "$rounds" $((most < 1500 ? most : most < 15000 ? 1500 : most / 10))
    exit
fi
pushes=${1:-41} uploads=${2:-5}
hash time

python3 - <<'PYTHON' 2>/dev/null &
import http.server, os, subprocess

class Backend(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        path, _, query = self.path.partition("?")
        cgi = {"HTTP_" + name.upper().replace("-", "_"): value for name, value in self.headers.items()}
        cgi.update(os.environ, GIT_PROJECT_ROOT=os.getcwd(), GIT_HTTP_EXPORT_ALL="1", REMOTE_USER="bench",
                   PATH_INFO=path, QUERY_STRING=query, REQUEST_METHOD=self.command,
                   CONTENT_TYPE=self.headers.get("Content-Type", ""))
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.wfile.write(b"HTTP/1.0 200 OK\r\n" + subprocess.check_output(["git", "http-backend"], input=body, env=cgi))
    do_POST = do_GET

http.server.HTTPServer(("127.0.0.1", 7730), Backend).serve_forever()
PYTHON
until curl -s -o /dev/null -X OPTIONS 127.0.0.1:7730; do kill -0 $!; sleep 0.1; done

for server in "path=$work" HTTP=http://127.0.0.1:7730; do
    for name in plain fenced hooked; do
        rm -rf "$name" "$name.git"
        git init -q --bare -b main "$name.git"
        git init -q -b main "$name"
        git -C "$name" remote add origin "${server#*=}/$name.git"
    done
    epochctl guard git hooked.git --branch main=bench --pin "$(epochctl key pin --root epochd-data/root-key.json)" >/dev/null
    for _ in $(seq "$pushes"); do
        (cd plain && push plain git)
        for name in fenced hooked; do
            # Another clone takes over, so that the next grant has a fence to fetch.
            new_grant && epochctl git advance "$name.git" >/dev/null && new_grant
            (cd "$name" && push "$name at takeover" epochctl git && push "$name" epochctl git)
        done
    done
    report "${server%%=*}" plain {fenced,hooked}{," at takeover"}
done

((uploads > 0)) || exit 0
head -c 1G /dev/urandom >large
put() {
    new_grant && sync
    timed fenced env time --append --output memory --format %M epochctl object put "$1" large large
    epochctl object delete "$1" large >/dev/null && epochctl object sweep "$1" --grace 0s >/dev/null
    sync
}
mkdir folder
for _ in $(seq "$uploads"); do
    put "file://$work/folder"
    timed plain sh -c 'cp --reflink=never large folder/plain && sync folder/plain'
    rm folder/plain
done
report folder plain fenced

start_seaweedfs
# A new SeaweedFS stalls while it creates its volumes.
rclone -q copyto large :s3:bench/plain
for _ in $(seq "$uploads"); do
    put s3://bench/fenced
    # For a fair comparison, rclone uses epochctl's part size, and makes no extra pass for a checksum.
    timed plain rclone -q copyto --no-check-dest --ignore-checksum --s3-disable-checksum --s3-chunk-size 8M large :s3:bench/plain
done
report SeaweedFS plain fenced
echo "most memory: $(($(sort -n memory | tail -1) / 1024)) MiB"
