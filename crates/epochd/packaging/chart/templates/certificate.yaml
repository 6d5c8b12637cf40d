{{- if .Values.tls.certManager.issuerRef }}
{{- $names := list (print "*." (include "epochd.domain" .)) "localhost" }}
{{- $addresses := list }}
{{- range include "epochd.sharedNames" . | splitList " " }}
{{- if regexMatch "^[0-9.]+$|:" . }}
{{- $addresses = append $addresses . }}
{{- else }}
{{- $names = append $names . }}
{{- end }}
{{- end -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "epochd.name" . }}
  {{- include "epochd.metadata" . | nindent 2 }}
spec:
  secretName: {{ include "epochd.tlsSecret" . }}
  issuerRef: {{ toJson .Values.tls.certManager.issuerRef }}
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always }
  usages: [digital signature, server auth]
  dnsNames: {{ toJson $names }}
  {{- with $addresses }}
  ipAddresses: {{ toJson . }}
  {{- end }}
{{- end }}
