{{- /*
quorate.job begins the Job of a hook. It takes the region, a name, the events, a weight, the seconds that it may take, and
further annotations of its pod. A Job that fails stays, so that its log says why.
*/ -}}
{{- define "quorate.job" -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ index . 1 }}
  annotations:
    helm.sh/hook: {{ index . 2 }}
    helm.sh/hook-weight: {{ index . 3 | quote }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: {{ index . 4 }}
  template:
    metadata:
      labels: {app: quorate-hook}
      annotations: {{ merge (last .) (first .).pod.annotations | toJson }}
{{- end -}}

{{- $r := include "quorate.region" . | fromJson -}}
{{- $seconds := max 240 (int $r.awaitSeconds) -}}
# Tries the new images and settings before anything restarts.
{{ include "quorate.job" (list $r "quorate-trial" "pre-install,pre-upgrade" 0 $seconds (dict "quorate/region.yaml" (include "quorate.file" (list $r $r.own "/etc/quorate-tls")))) }}
    spec:
      {{- include "quorate.pod" $r | nindent 6 }}
      restartPolicy: Never
      {{- if $r.database }}
      initContainers:
        - name: program
          image: {{ quote $r.sidecar.image }}
          command: [cp, /usr/local/bin/quorate, /trial/]
          {{- include "quorate.hookContainer" dict | nindent 10 }}
          volumeMounts:
            - {name: trial, mountPath: /trial}
      {{- end }}
      containers:
        - name: trial
          {{- if $r.database }}
          image: {{ quote $r.postgres.image }}
          args:
            {{- include "quorate.script" (.Files.Get "files/try-settings.sh") | nindent 12 }}
            {{- include "quorate.serverArguments" $r | nindent 12 }}
          env:
            - {name: POSTGRES_DB, value: {{ quote $r.postgres.database }}}
            - {name: PGDATA, value: /trial/server}
          {{- include "quorate.hookContainer" (dict "limits" (pick (dig "resources" "limits" dict $r.postgres) "cpu" "memory")) | nindent 10 }}
          {{- else }}
          image: {{ quote $r.sidecar.image }}
          command: [quorate]
          args: [check, --settings-only, --config=/etc/quorate/region.yaml]
          {{- include "quorate.hookContainer" dict | nindent 10 }}
          {{- end }}
          volumeMounts:
            - {name: configuration, mountPath: /etc/quorate}
            - {name: trial, mountPath: /trial}
      volumes:
        - name: configuration
          downwardAPI:
            items:
              - {path: region.yaml, fieldRef: {fieldPath: "metadata.annotations['quorate/region.yaml']"}}
        - name: trial
          emptyDir: {}

{{- /*
A region whose sidecar does not run has nothing to lose by a restart, and could not be asked. Every namespace has this
ConfigMap, so without it the chart is rendered with no cluster in sight, and must assume that the sidecar runs.
*/ -}}
{{- $runs := not (lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt") -}}
{{- range lookup "v1" "Pod" .Release.Namespace "quorate-0" | dig "status" "containerStatuses" list -}}
  {{- if and (eq .name "quorate") (hasKey .state "running") }}{{ $runs = true }}{{ end -}}
{{- end -}}
{{- if $runs -}}
{{- $check := list "member" "check" (print "--cluster=" $r.cluster) -}}
{{- if $r.database -}}
  {{- range compact (list (int $r.postgres.version) (int $r.postgres.upgradeFrom)) -}}
    {{- $check = append $check (printf "--postgres=%d" .) -}}
  {{- end -}}
{{- end }}
---
# Asks whether the cluster can spare the region.
{{ include "quorate.job" (list $r "quorate-check" "pre-upgrade" 1 $seconds dict) }}
    spec:
      {{- include "quorate.paxosctl" (list $r (append $check $r.region)) | nindent 6 }}
{{- end }}
---
# Waits until the new pod works. paxosctl gives up before the Job's deadline, which would delete the log.
{{- $await := list "member" "await" (print "--revision=" (include "quorate.revision" .)) (printf "--timeout=%ds" (int $r.awaitSeconds)) $r.region }}
{{ include "quorate.job" (list $r "quorate-await" "post-install,post-upgrade,post-rollback" 0 (add $seconds 50) dict) }}
    spec:
      {{- include "quorate.paxosctl" (list $r $await) | nindent 6 }}
---
apiVersion: v1
kind: Pod
metadata:
  name: quorate-doctor
  labels: {app: quorate-hook}
  annotations:
    {{- merge (dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation") $r.pod.annotations | toYaml | nindent 4 }}
spec:
  activeDeadlineSeconds: {{ $seconds }}
  {{- include "quorate.paxosctl" (list $r (list "doctor")) | nindent 2 }}
