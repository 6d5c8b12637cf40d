apiVersion: v2
name: epochd
description: A Raft cluster that issues fencing tokens with signed certificates
type: application
# scripts/package sets both versions.
version: 0.0.0
appVersion: ""
# For the Jobs' podFailurePolicy.
kubeVersion: ">=1.26.0-0"
