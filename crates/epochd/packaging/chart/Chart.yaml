apiVersion: v2
name: epochd
description: A Raft cluster that issues fencing tokens with signed certificates
type: application
# scripts/package sets both versions.
version: 0.0.0
appVersion: ""
# The Jobs' podFailurePolicy needs Kubernetes 1.26.
kubeVersion: ">=1.26.0-0"
