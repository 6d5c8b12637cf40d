{{- $name := include "epochd.name" . -}}
# The nodes' account, which has no rights.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- include "epochd.metadata" . | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-form
  {{- include "epochd.metadata" . | nindent 2 }}
---
# The Jobs create the Secrets, so that no upgrade, rollback or uninstall touches them.
# epochctl-forming's store/kubernetes.rs chooses their names.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-form
  {{- include "epochd.metadata" . | nindent 2 }}
rules:
  # Kubernetes cannot limit the verb `create` to certain names.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, patch]
    resourceNames: [{{ $name }}-ca, {{ $name }}-keys]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get]
    resourceNames:
      - {{ $name }}-operator
      - {{ $name }}-root-key
      - {{ $name }}-ticket
      {{- range .Values.workers }}
      - {{ $name }}-worker-{{ .name }}
      {{- end }}
  # The remaining rules are for `epochctl cluster restart-pods`.
  {{- $pods := list }}
  {{- range until (int .Values.replicas) }}
  {{- $pods = printf "%s-%d" $name . | append $pods }}
  {{- end }}
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $name }}] }
  - { apiGroups: [""], resources: [pods], verbs: [get, delete], resourceNames: {{ toJson $pods }} }
  - { apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-form
  {{- include "epochd.metadata" . | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-form }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-form, namespace: {{ quote .Release.Namespace }} }
