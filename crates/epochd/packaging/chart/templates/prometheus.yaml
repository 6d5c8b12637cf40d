{{- $name := include "epochd.name" . -}}
{{- if .Values.prometheus.tokenSecret }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  {{- include "epochd.metadata" . | nindent 2 }}
    {{- with .Values.prometheus.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "epochd.selector" . | nindent 6 }}
  endpoints:
    # Only the headless Service has the admin port. That Service also lists the nodes that are not ready.
    - port: admin
      scheme: https
      interval: 15s
      tlsConfig:
        serverName: {{ include "epochd.clientHost" . }}
        ca:
          secret: {{ include "epochd.ca" . }}
      authorization:
        credentials: { name: {{ quote .Values.prometheus.tokenSecret }}, key: token }
      relabelings:
        # The alert rules need one job for each cluster, with a name that starts with epochd.
        - { action: replace, targetLabel: job, replacement: epochd/{{ .Release.Namespace }}/{{ $name }} }
    # A waiting node may have only a self-signed certificate. So this scrape verifies none, and sends no token.
    - port: admin
      path: /metrics/waiting
      scheme: https
      interval: 60s
      tlsConfig: { insecureSkipVerify: true }
      relabelings:
        - { action: replace, targetLabel: job, replacement: waiting-epochd/{{ .Release.Namespace }}/{{ $name }} }
{{- end }}
{{- if .Values.prometheus.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  {{- include "epochd.metadata" . | nindent 2 }}
    {{- with .Values.prometheus.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
