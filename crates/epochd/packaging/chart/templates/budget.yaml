apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "epochd.name" . }}
  {{- include "epochd.metadata" . | nindent 2 }}
spec:
  # The limit is 1 with five nodes too, so that they still tolerate a failure during a drain.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "epochd.selector" . | nindent 6 }}
