# shellcheck shell=bash
# Measures the memory and disk that a history of 10 million events takes.
exec cargo run --locked --release --package epoch-tests --bin history-scale -- "$@"
