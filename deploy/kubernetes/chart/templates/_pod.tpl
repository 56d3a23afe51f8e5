{{/* quorate.pod is what all pods have in common. User 999 is postgres in the images. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $key, $value := omit .pod "annotations" }}
{{- if $value }}
{{ dict $key $value | toYaml }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "quorate.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- end -}}

{{/*
quorate.resources takes the user's resources and the default requests. A default yields to a limit too: Kubernetes then
requests as much as the limit, and would refuse a request above it.
*/}}
{{- define "quorate.resources" -}}
{{- $given := first . | default dict -}}
{{- $requests := deepCopy ($given.requests | default dict) -}}
{{- range $name, $amount := last . -}}
  {{- if not (or (hasKey $requests $name) (hasKey ($given.limits | default dict) $name)) -}}
    {{- $_ := set $requests $name $amount -}}
  {{- end -}}
{{- end -}}
resources: {{ set (deepCopy $given) "requests" $requests | toJson }}
{{- end -}}

{{/* quorate.serverArguments are those of postgres. Applications reach the server only through the sidecar, which has TLS. */}}
{{- define "quorate.serverArguments" -}}
- --wal_level=logical
- --listen_addresses=127.0.0.1
{{- $settings := deepCopy (.postgres.settings | default dict) }}
{{- if and (ge (int .postgres.version) 18) $settings.max_replication_slots (not (hasKey $settings "max_active_replication_origins")) }}
{{- $_ := set $settings "max_active_replication_origins" $settings.max_replication_slots }}
{{- end }}
{{- range $name, $value := $settings }}
- {{ printf "--%s=%s" $name (kindIs "string" $value | ternary $value (toJson $value)) | quote }}
{{- end }}
{{- end -}}

{{/* quorate.script begins the arguments of a container that runs a script. The arguments after these are the script's. */}}
{{- define "quorate.script" -}}
- bash
- -c
- |
  {{- trim . | nindent 2 }}
- bash
{{- end -}}

{{/*
A restart mends no server and no quorum, and would cost a vote. So only a process that does not answer is restarted.
A sidecar reads its whole log before it answers, and gets an hour for that.
*/}}
{{- define "quorate.liveness" -}}
startupProbe:
  httpGet: {path: /healthz, port: probes}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 1800
livenessProbe:
  httpGet: {path: /healthz, port: probes}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
{{- end -}}

{{/* quorate.claim takes the region, a name and a size. A StatefulSet cannot change its claims, so they carry no labels. */}}
{{- define "quorate.claim" -}}
- metadata: {name: {{ index . 1 }}}
  spec:
    accessModes: [ReadWriteOnce]
    {{- with (first .).storageClass }}
    storageClassName: {{ quote . }}
    {{- end }}
    resources: {requests: {storage: {{ last . }}}}
{{- end -}}

{{/* quorate.hookContainer is what the containers of hooks have in common. It takes their limits, if they are not the usual ones. */}}
{{- define "quorate.hookContainer" -}}
terminationMessagePolicy: FallbackToLogsOnError
resources: {requests: {cpu: 10m, memory: 64Mi}, limits: {{ hasKey . "limits" | ternary .limits (dict "cpu" "500m" "memory" "256Mi") | toJson }}}
{{ include "quorate.unprivileged" . }}
{{- end -}}

{{/*
quorate.paxosctl is the pod of a hook. It takes the region and the arguments. While tls.allowPlain is set, the running
sidecar may have no TLS yet, and cert-manager may not have made the Secret.
*/}}
{{- define "quorate.paxosctl" -}}
{{- $r := first . -}}
{{- $certified := not (or $r.tls.insecure $r.tls.allowPlain) -}}
{{- include "quorate.pod" $r }}
restartPolicy: Never
containers:
  - name: paxosctl
    image: {{ quote $r.sidecar.image }}
    command: [paxosctl]
    args: {{ concat (last .) (list "--addr=quorate-admin:7461") ($certified | ternary (list "--cert=/etc/quorate-tls/tls.crt") list) | toJson }}
    env:
      - {name: QUORATE_POD, value: quorate-0} # the pod that its fixes concern
    {{- include "quorate.hookContainer" dict | nindent 4 }}
{{- if $certified }}
    volumeMounts:
      - {name: certificate, mountPath: /etc/quorate-tls, readOnly: true}
volumes:
  - name: certificate
    secret: {secretName: {{ $r.secret }}-paxosctl, defaultMode: 0440}
{{- end }}
{{- end -}}
