# shellcheck shell=bash
# The examples in the API docs.
exec cargo test --workspace --locked --doc
