{{/* quorate.majorInTag is the version of PostgreSQL with which an image's tag begins; empty if it begins with none. */}}
{{- define "quorate.majorInTag" -}}
{{- splitList "/" . | last | splitList "@" | first | regexFind `:(1[5-9]|2[0-9])([^0-9]|$)` | regexFind `[0-9]+` -}}
{{- end -}}

{{/*
quorate.sameClaims takes the region, a running StatefulSet, and the sizes of its claims by name. Kubernetes would refuse
a change too, but only after Helm has changed the other objects.
*/}}
{{- define "quorate.sameClaims" -}}
{{- $class := (first .).storageClass | default "" -}}
{{- $set := index . 1 -}}
{{- range $set.spec.volumeClaimTemplates -}}
  {{- $size := .spec.resources.requests.storage -}}
  {{- if or (ne (include "quorate.bytes" $size) (get (last $) .metadata.name | include "quorate.bytes")) (ne (.spec.storageClassName | default "") $class) -}}
    {{- fail (printf "storage: StatefulSet %s claims %s of storageClass %q for its volume %s, which Kubernetes cannot change; keep these values, or see \"Enlarge a volume\" in docs/guides/kubernetes.md"
      $set.metadata.name $size (.spec.storageClassName | default "") .metadata.name) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* The API server answers 1Ti where it was given 1024Gi. */}}
{{- define "quorate.bytes" -}}
{{- $units := dict "M" 1000000 "G" 1000000000 "T" 1000000000000 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- mul (regexFind "^[0-9]+" . | int64) (regexFind "[A-Za-z]+$" . | get $units | default 1) -}}
{{- end -}}
