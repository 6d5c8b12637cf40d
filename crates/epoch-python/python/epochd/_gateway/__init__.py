"""The worker's side of `epoch-gateway`. A library is imported only when its client is fenced."""
