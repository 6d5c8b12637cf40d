{{- define "epochd.name" -}}
{{- $default := contains "epochd" .Release.Name | ternary .Release.Name (print .Release.Name "-epochd") -}}
{{- .Values.fullnameOverride | default $default -}}
{{- end }}

{{/* The nodes' DNS domain. Each node's host name is its pod's name under this domain. */}}
{{- define "epochd.domain" -}}
{{ include "epochd.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "epochd.clientHost" -}}
{{ include "epochd.name" . }}-client.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The names that all server certificates have, separated by spaces. */}}
{{- define "epochd.sharedNames" -}}
{{- $service := print (include "epochd.name" .) "-client" -}}
{{- $host := include "epochd.clientHost" . -}}
{{- $names := list $service (trimSuffix ".svc" $host) $host (print $host "." .Values.clusterDomain) -}}
{{- concat $names (.Values.tls.extraNames | default list) | uniq | join " " -}}
{{- end }}

{{/* The Secret with the server certificate. Empty if the forming Job certifies the nodes. */}}
{{- define "epochd.tlsSecret" -}}
{{- if .Values.tls.certManager.issuerRef -}}
{{ include "epochd.name" . }}-tls
{{- else -}}
{{ .Values.tls.existingSecret }}
{{- end -}}
{{- end }}

{{/* The name and the key of the Secret with the clients' CA. */}}
{{- define "epochd.ca" -}}
{{- with include "epochd.tlsSecret" . -}}
{ name: {{ quote . }}, key: ca.crt }
{{- else -}}
{ name: {{ include "epochd.name" . }}-ca, key: client-ca.pem }
{{- end -}}
{{- end }}

{{/* Selects the nodes' pods, and not those of the Jobs. */}}
{{- define "epochd.selector" -}}
app.kubernetes.io/name: epochd
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{/* An object's metadata after its name. It ends in the labels, so that more can follow. */}}
{{- define "epochd.metadata" -}}
namespace: {{ quote .Release.Namespace }}
labels:
  {{- include "epochd.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* What all pods have in common. */}}
{{- define "epochd.pod" -}}
# Kubernetes would set variables for Services, such as EPOCHD_CLIENT_PORT, which epochd would read as
# settings.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* What all containers have in common. */}}
{{- define "epochd.container" -}}
{{- $repository := required "set image.repository to where you pushed the image" .Values.image.repository -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion | required "set image.tag, or use the packaged chart" -}}
{{- /* Format the tag as JSON. Otherwise the tag 20260131 from a values file would become 2.0260131e+07. */ -}}
image: {{ print $repository ":" (toJson $tag | trimAll "\"") | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The spec of a claim, from `data` or `backups`. */}}
{{- define "epochd.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: { storage: {{ .size }} }
{{- with .storageClass }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}
