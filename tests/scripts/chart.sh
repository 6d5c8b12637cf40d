# shellcheck shell=bash
# Follows kubernetes.md with the packaged chart. That takes as long as the other packages together.
EPOCHD_PARTS=kubernetes exec bash "$(dirname "$0")/installation.sh"
