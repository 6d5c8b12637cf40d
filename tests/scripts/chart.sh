# shellcheck shell=bash
# Follows kubernetes.md with the packaged chart. That takes longer than the other packages together.
EPOCHD_PARTS=kubernetes exec bash "$(dirname "$0")/installation.sh"
