{{- /*
Only for an upgrade that lowers `replicas`. The forming command refuses a list of nodes that leaves out a
member, so this hook stops the upgrade before it drops the pod of one.
*/ -}}
{{- $name := include "epochd.name" . -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- if lt (int .Values.replicas) (dig "spec" "replicas" 0 $live | int) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-shrink
  {{- include "epochd.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- /* The Role is still the previous revision's, and lacks the Secret of a new worker. */}}
  {{- include "epochd.formingJob" (dict "root" . "omitsWorkers" true) | nindent 2 }}
{{- end }}
