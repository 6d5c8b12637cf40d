# shellcheck shell=bash
# The image by itself, and the Compose file's services, under runc.
# shellcheck source=tests/tests/system/packaging/image.sh
source "$(dirname "$0")/image.sh"

step "the image runs as its own user, and only on a seeded volume"
mkdir plain
jq --arg root "$PWD/bundles/new/rootfs" '.root.path = $root | .process.terminal = false' \
    bundles/new/config.json >plain/config.json
same "$(jq .process.user.uid plain/config.json)" 65532
refused '/var/lib/epochd has no seed.json' runc run --bundle plain plain
mkdir gateway
jq '.process.args = ["epoch-gateway", "--version"]' plain/config.json >gateway/config.json
same "$(runc run --bundle gateway gateway)" "$("$binaries/epoch-gateway" --version)"

docker() { python3 "$STAND_INS/docker.py" "$@"; }
ctl() { epochctl --token-file keys/operator.token "$@"; }
cp "$checkout/crates/epochd/packaging/compose.yaml" .
refused 'set IMAGE' env -u IMAGE docker-compose config
export IMAGE=epochd:new

step "install.md gives a worker a grant, takes the root key offline, and a second run changes nothing"
mount -t tmpfs tmpfs /media
mkdir /media/offline
eval "$(printed container 1)"
same "$(find keys volumes /media -name root-key.json)" /media/offline/root-key.json
ctl permission grant ops --prefix kept --verbs acquire,read
write_data
docker compose run --rm form -o json | grep '"changed": *false'
await compgen -G 'volumes/epochd_backups/*.backup'
same "$(cat logs/*.log | grep -cFf keys/ticket || true)" 0

step "install.md replaces a node"
eval "$(printed container 2)"
same "$(member_ids)" 1,2,4
check_data
