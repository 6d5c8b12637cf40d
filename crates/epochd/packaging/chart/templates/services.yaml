# The headless Service, which gives each node its DNS name.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "epochd.name" . }}
  {{- include "epochd.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # A node gets ready only after the forming Job and its peers have found it.
  publishNotReadyAddresses: true
  selector:
    {{- include "epochd.selector" . | nindent 4 }}
  ports:
    - { name: client, port: 7600 }
    - { name: peer, port: 7610 }
    - { name: admin, port: 7620 }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "epochd.name" . }}-client
  {{- include "epochd.metadata" . | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "epochd.selector" . | nindent 4 }}
  ports:
    - { name: client, port: 7600 }
