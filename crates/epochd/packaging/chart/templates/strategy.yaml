{{- /*
Only for the upgrade from a chart with the strategy RollingUpdate. Kubernetes has filled in settings for that
strategy. They are invalid with OnDelete, and Helm's server-side apply cannot remove them, so a hook does.
Removing a partition above 0 would restart pods, so the hook leaves that one to the operator who set it.
*/ -}}
{{- $name := include "epochd.name" . -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- if dig "spec" "updateStrategy" "rollingUpdate" "partition" 1 $live | int | eq 0 }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-strategy
  {{- include "epochd.metadata" . | nindent 2 }}
  annotations: {{ toJson $hook }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], verbs: [patch], resourceNames: [{{ $name }}] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-strategy
  {{- include "epochd.metadata" . | nindent 2 }}
  annotations: {{ merge (dict "helm.sh/hook-weight" "1") $hook | toJson }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-strategy }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-form, namespace: {{ quote .Release.Namespace }} }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-strategy
  {{- include "epochd.metadata" . | nindent 2 }}
  annotations: {{ merge (dict "helm.sh/hook-weight" "2" "helm.sh/hook-output-log-policy" "hook-failed") $hook | toJson }}
spec:
  {{- include "epochd.formingJob" (dict "root" . "restartArgs" (list $name "--prepare")) | nindent 2 }}
{{- end }}
