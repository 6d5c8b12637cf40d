# shellcheck shell=bash
# Runs workers of the npm package in recent versions of Bun and Deno.
set -euo pipefail
source "$(dirname "$0")/../../scripts/lib/common.sh"
source "$checkout/scripts/lib/tools.sh"

bin=$tools/runtimes/node_modules/.bin
tests=crates/epoch-typescript/scripts/test.js
export DO_NOT_TRACK=1 DENO_NO_UPDATE_CHECK=1

for runtime in bun 'deno run --allow-all'; do
    "$bin/${runtime%% *}" --version
    EPOCHD_TEST_RUNTIME=$bin/$runtime EPOCHD_LONG=1 \
        node "$tests" test/packed test/core/processes test/postgres/story
done
