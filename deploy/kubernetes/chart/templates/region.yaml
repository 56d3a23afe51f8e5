{{- $r := include "quorate.region" . | fromJson -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  {{- if $r.database }}
  annotations: {quorate/postgres-version: {{ int $r.postgres.version | quote }}}
  {{- end }}
spec:
  serviceName: quorate
  replicas: 1 # a region is one server: more regions are more safety
  podManagementPolicy: Parallel # or a pod that is not ready is never replaced, not even by a rollback
  selector:
    matchLabels: {app: quorate}
  template:
    metadata:
      labels:
        app: quorate
        {{- include "quorate.clusterLabel" $r | nindent 8 }}
      annotations:
        {{- $own := dict "quorate/configuration" (include "quorate.regionFiles" $r | sha256sum) "quorate/revision" (include "quorate.revision" .) }}
        {{- if $r.database }}{{ $_ := set $own "quorate/postgres-version" (int $r.postgres.version | toString) }}{{ end }}
        {{- merge $own $r.pod.annotations | toYaml | nindent 8 }}
    spec:
      {{- include "quorate.regionPod" . | nindent 6 }}
  volumeClaimTemplates:
    {{- if $r.database }}
    {{- include "quorate.claim" (list $r "server" $r.postgres.storage) | nindent 4 }}
    {{- end }}
    {{- include "quorate.claim" (list $r "log" $r.sidecar.storage) | nindent 4 }}
{{- if $r.disruptionBudget }}
---
# A budget sees only its own namespace, so it cannot know whether the other regions can spare this one.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  maxUnavailable: 0
  selector:
    matchLabels: {app: quorate}
{{- end }}
