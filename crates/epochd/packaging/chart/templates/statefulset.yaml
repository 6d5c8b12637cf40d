{{- $name := include "epochd.name" . -}}
{{- $tlsSecret := include "epochd.tlsSecret" . -}}
{{- $selector := include "epochd.selector" . | fromYaml -}}
{{- $backups := .Values.backups -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "epochd.metadata" . | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ int .Values.replicas }}
  # If pods started one at a time, the first pod would wait for a quorum forever.
  podManagementPolicy: Parallel
  # Kubernetes' rolling update would stop a pod while another is down. The Job in restarts.yaml restarts the
  # pods instead. The null removes Kubernetes' default in a client-side apply.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  # Cluster DNS may cache a pod's old address this long. Until then, an upgrade stops no other pod.
  minReadySeconds: 30
  selector:
    matchLabels: {{ toJson $selector }}
  # Nothing in the pod template depends on `replicas` or `workers`, so changing those values restarts no node.
  template:
    metadata:
      labels: {{ merge dict $selector (.Values.podLabels | default dict) | toJson }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      {{- if .Values.serviceAccountIssuer }}
      automountServiceAccountToken: true
      {{- end }}
      {{- include "epochd.pod" . | nindent 6 }}
      # A stop takes up to 4 s to hand over the leadership, and 3 s to end connections.
      terminationGracePeriodSeconds: 20
      affinity:
        podAntiAffinity:
          {{- $sameHost := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) }}
          {{- if eq .Values.spread.hosts "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $sameHost }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - { weight: 100, podAffinityTerm: {{ toJson $sameHost }} }
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels: {{ toJson $selector }}
      containers:
        - name: epochd
          {{- include "epochd.container" . | nindent 10 }}
          command: [epochd, serve]
          args:
            - --data-dir=/var/lib/epochd
            - --ticket-file=/etc/epochd/ticket/ticket
            {{- if $backups.enabled }}
            - --backup-dir=/var/lib/epochd-backups
            - --backup-interval={{ $backups.interval }}
            - --backup-keep={{ int $backups.keep }}
            {{- end }}
            {{- if $tlsSecret }}
            - --tls-cert=/etc/epochd/tls/tls.crt
            - --tls-key=/etc/epochd/tls/tls.key
            {{- end }}
            {{- with .Values.serviceAccountIssuer }}
            - {{ printf "--issuer-credentials=%s=/var/run/secrets/kubernetes.io/serviceaccount" . | quote }}
            {{- end }}
          {{- with .Values.extraEnv }}
          env: {{ toJson . }}
          {{- end }}
          ports:
            - { name: client, containerPort: 7600 }
            - { name: peer, containerPort: 7610 }
            - { name: admin, containerPort: 7620 }
          # A node opens its ports only after it has loaded its state, or fetched a snapshot.
          startupProbe:
            httpGet: { scheme: HTTPS, port: client, path: /livez }
            periodSeconds: 2
            failureThreshold: 300
          # The liveness probe must not use /readyz: without a quorum, Kubernetes would restart the remaining
          # nodes.
          livenessProbe:
            httpGet: { scheme: HTTPS, port: client, path: /livez }
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { scheme: HTTPS, port: client, path: /readyz }
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/epochd }
            - { name: ticket, mountPath: /etc/epochd/ticket, readOnly: true }
            {{- if $backups.enabled }}
            - { name: backups, mountPath: /var/lib/epochd-backups }
            {{- end }}
            {{- if $tlsSecret }}
            - { name: tls, mountPath: /etc/epochd/tls, readOnly: true }
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: ticket
          secret: { secretName: {{ $name }}-ticket, defaultMode: 288 } # 0440
        {{- if $tlsSecret }}
        - name: tls
          secret: { secretName: {{ quote $tlsSecret }}, defaultMode: 288 }
        {{- end }}
        {{- if and $backups.enabled $backups.existingClaim }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ quote $backups.existingClaim }} }
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        {{- include "epochd.claim" .Values.data | nindent 8 }}
    {{- if and $backups.enabled (not $backups.existingClaim) }}
    - metadata: { name: backups }
      spec:
        {{- include "epochd.claim" $backups | nindent 8 }}
    {{- end }}
