{{- $r := include "quorate.region" . | fromJson -}}
{{- $check := list "member" "check" (print "--cluster=" $r.cluster) -}}
{{- if $r.database -}}
  {{- range compact (list (int $r.postgres.version) (int $r.postgres.upgradeFrom)) -}}
    {{- $check = append $check (printf "--postgres=%d" .) -}}
  {{- end -}}
{{- end -}}
# An upgrade restarts the region. A Job that fails stays, so that its log says why.
apiVersion: batch/v1
kind: Job
metadata:
  name: quorate-check
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  template:
    metadata:
      labels: {app: quorate-hook}
      annotations: {{ toJson $r.pod.annotations }}
    spec:
      {{- include "quorate.paxosctl" (list $r (append $check $r.region)) | nindent 6 }}
---
apiVersion: v1
kind: Pod
metadata:
  name: quorate-doctor
  labels: {app: quorate-hook}
  annotations:
    {{- merge (dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation") $r.pod.annotations | toYaml | nindent 4 }}
spec:
  activeDeadlineSeconds: 240
  {{- include "quorate.paxosctl" (list $r (list "doctor")) | nindent 2 }}
