# shellcheck shell=bash
# The archive's programs work wherever the archive is unpacked.
# shellcheck source=tests/tests/system/packaging/part.sh
source "$(dirname "$0")/part.sh"

step "the unpacked archive serves"
tar -xzf epochd-*.tar.gz --strip-components=1
ctl() { bin/epochctl "$@"; }
bin/epochd dev 2>dev.log &
await ctl status
write_data
check_data
test -s share/bash-completion/completions/epochctl -a -s share/doc/epochd/packaging/chart/Chart.yaml
test -s share/doc/epochd/monitoring/alerts.yml -a -s share/doc/epochd/docs/operate/ui.png
bin/epoch-gateway --version
