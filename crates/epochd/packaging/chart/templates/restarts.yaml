{{- $name := include "epochd.name" . -}}
{{- $spec := include "epochd.formingJob" (dict "root" . "restartArgs" (list $name)) -}}
# Gives the pods a changed template. It stops a node only once the cluster tolerates that.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restart
  {{- include "epochd.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    # This hook runs before the one that repeats the forming command. That one names the remedy for a pod that
    # stays unready.
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- include "epochd.formingJob" (dict "root" . "restartArgs" (list $name "--allow-unready")) | nindent 2 }}
---
# Helm does not wait for the pods of a StatefulSet with OnDelete. This last hook does, so that all pods are
# ready once Helm has returned.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-ready
  {{- include "epochd.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- $spec | nindent 2 }}
---
# The template for `kubectl create job --from`, as after `kubectl rollout restart`.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-restart
  {{- include "epochd.metadata" . | nindent 2 }}
spec:
  suspend: true
  schedule: "@yearly"
  jobTemplate:
    spec:
      {{- $spec | nindent 6 }}
