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

{{/* A restart mends no server and no quorum, and would cost a vote. So only a process that does not answer is restarted. */}}
{{- define "quorate.liveness" -}}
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
    terminationMessagePolicy: FallbackToLogsOnError
    resources: {requests: {cpu: 10m, memory: 64Mi}, limits: {cpu: 500m, memory: 256Mi}}
    {{- include "quorate.unprivileged" . | nindent 4 }}
{{- if $certified }}
    volumeMounts:
      - {name: certificate, mountPath: /etc/quorate-tls, readOnly: true}
volumes:
  - name: certificate
    secret: {secretName: {{ $r.secret }}-paxosctl, defaultMode: 0440}
{{- end }}
{{- end -}}
