{{/*
The spec of a Job that runs `epochctl cluster form`. Takes a dict:
  root          the chart's context
  makesTicket   first make the ticket, without which no node's pod starts
  replaces      also replace nodes that lost their volume
  omitsWorkers  leave the workers as they are
  restartArgs   run `epochctl cluster restart-pods` instead, with these further arguments
*/}}
{{- define "epochd.formingJob" -}}
{{- $name := include "epochd.name" .root -}}
{{- $values := .root.Values -}}
{{- $tlsSecret := include "epochd.tlsSecret" .root -}}
{{- $labels := dict "app.kubernetes.io/name" "epochd-form" "app.kubernetes.io/instance" .root.Release.Name -}}
{{- /* The restarting command tries every call again by itself. */ -}}
backoffLimit: {{ empty .restartArgs | ternary 2 0 }}
{{- if not .makesTicket }}
# The deadline keeps a Job whose pod cannot start from acting days later, and from blocking its schedule.
activeDeadlineSeconds: {{ mul 3 $values.forming.waitSeconds | add 300 }}
{{- end }}
podFailurePolicy:
  rules:
    # Exit code 2 is a refusal, which another try would only repeat.
    - action: FailJob
      onExitCodes: { operator: In, values: [2] }
    - action: Ignore
      onPodConditions: [{ type: DisruptionTarget, status: "True" }]
template:
  metadata:
    labels: {{ merge $labels ($values.forming.podLabels | default dict) | toJson }}
    {{- with $values.forming.podAnnotations }}
    annotations: {{ toJson . }}
    {{- end }}
  spec:
    restartPolicy: Never
    serviceAccountName: {{ $name }}-form
    {{- include "epochd.pod" .root | nindent 4 }}
    {{- if .makesTicket }}
    initContainers:
      - name: ticket
        {{- include "epochd.container" .root | nindent 8 }}
        # The ticket must stay out of the log.
        command: [sh, -c, "exec epochctl cluster ticket --keys=kubernetes:{{ $name }} >/dev/null"]
        resources: {{ toJson $values.forming.resources }}
    {{- end }}
    containers:
      - name: {{ empty .restartArgs | ternary "form" "restart" }}
        {{- include "epochd.container" .root | nindent 8 }}
        command: [epochctl, cluster, {{ empty .restartArgs | ternary "form" "restart-pods" }}]
        args:
          - --wait={{ int $values.forming.waitSeconds }}s
          {{- if $tlsSecret }}
          - --ca=/etc/epochd/tls/ca.crt
          {{- end }}
          {{- range .restartArgs }}
          - {{ . }}
          {{- else }}
          - --keys=kubernetes:{{ $name }}
          {{- if .replaces }}
          - --replace
          {{- end }}
          {{- range empty .omitsWorkers | ternary $values.workers list }}
          {{- /* Kubernetes expands $(NAME) in arguments. */}}
          - {{ printf "--worker=%s=%s" .name .prefix | replace "$" "$$" | quote }}
          {{- end }}
          {{- if not $tlsSecret }}
          {{- range include "epochd.sharedNames" .root | splitList " " }}
          - {{ print "--name=" . | quote }}
          {{- end }}
          {{- end }}
          {{- range until (int $values.replicas) }}
          - {{ $name }}-{{ . }}.{{ include "epochd.domain" $.root }}
          {{- end }}
          {{- end }}
        resources: {{ toJson $values.forming.resources }}
    {{- if $tlsSecret }}
        volumeMounts:
          - { name: ca, mountPath: /etc/epochd/tls, readOnly: true }
    volumes:
      - name: ca
        secret:
          secretName: {{ quote $tlsSecret }}
          items: [{ key: ca.crt, path: ca.crt }]
    {{- end }}
{{- end }}
