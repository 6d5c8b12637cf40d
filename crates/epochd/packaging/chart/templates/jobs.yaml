{{- $name := include "epochd.name" . -}}
{{- $spec := include "epochd.formingJob" (dict "root" . "makesTicket" true) -}}
# Forms the cluster, and adds nodes and workers. This Job is not a Helm hook: a tool that waits for the pods
# runs hooks only once the nodes are ready, and the nodes need this Job to become ready.
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so each revision gets a new name. The hash is for `helm template`, whose revision
  # is always 1.
  name: {{ $name }}-form-{{ .Release.Revision }}-{{ sha256sum $spec | trunc 8 }}
  {{- include "epochd.metadata" . | nindent 2 }}
spec:
  {{- $spec | nindent 2 }}
---
# Helm waits for hooks, but not for other Jobs. This hook repeats the forming command, so that Helm reports
# success only when all nodes vote and the workers' tokens work.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-confirm
  {{- include "epochd.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- $spec | nindent 2 }}
---
# Renews the nodes' certificates.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-form
  {{- include "epochd.metadata" . | nindent 2 }}
spec:
  schedule: {{ quote .Values.forming.renewSchedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      {{- include "epochd.formingJob" (dict "root" .) | nindent 6 }}
---
# Replaces nodes that have lost their volume. Without a schedule, this CronJob is only the template for
# `kubectl create job --from`. That way, a replacement changes no Helm value that a later upgrade could
# inherit.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-replace
  {{- include "epochd.metadata" . | nindent 2 }}
spec:
  suspend: {{ empty .Values.forming.replaceSchedule }}
  schedule: {{ .Values.forming.replaceSchedule | default "@yearly" | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      {{- include "epochd.formingJob" (dict "root" . "replaces" true) | nindent 6 }}
