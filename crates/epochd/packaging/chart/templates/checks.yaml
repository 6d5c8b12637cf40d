{{- /* Refuses the wrong values that the schema cannot catch. This file renders nothing. */ -}}
{{- $name := include "epochd.name" . }}

{{- /* A Job's name has at most 63 characters, so this name leaves room for the longest suffix. */ -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,40}[a-z0-9])?$" $name) }}
{{- fail (printf "%q cannot name the objects: set fullnameOverride to at most 42 lower-case letters, digits and hyphens, with a letter first" $name) }}
{{- end }}

{{- if regexMatch "[:@][^/]*$" .Values.image.repository }}
{{- fail (printf "image.repository %q ends in a tag: move that to image.tag" .Values.image.repository) }}
{{- end }}

{{- with .Values.tls.certManager.issuerRef }}
{{- $_ := required "tls.certManager.issuerRef needs a name" .name }}
{{- if $.Values.tls.existingSecret }}
{{- fail "set either tls.existingSecret or tls.certManager.issuerRef, not both" }}
{{- end }}
{{- end }}

{{- /* `lookup` finds nothing in `helm template`, so only an upgrade by Helm has this check. */ -}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- if deepEqual .spec.selector.matchLabels (include "epochd.selector" $ | fromYaml) }}

{{- if ne .metadata.name $name }}
{{- fail (printf "the name %s would form a second cluster in place of %s: set fullnameOverride=%[2]s" $name .metadata.name) }}
{{- end }}

{{- end }}
{{- end }}
