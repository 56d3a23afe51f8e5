{{- /* quorate.regionPod is the specification of the region's pod. */ -}}
{{- define "quorate.regionPod" -}}
{{- $r := include "quorate.region" . | fromJson -}}
{{- $backup := ternary $r.backup dict $r.database -}}
{{- include "quorate.pod" $r }}
terminationGracePeriodSeconds: 120
{{- if $r.database }}
# The sidecar tells a busy server from a stalled one by its processes. And a postmaster that is process 1 would take the
# failure of any orphan for a crash.
shareProcessNamespace: true
{{- end }}
{{- if ne $r.antiAffinity "none" }}
{{- $others := dict "namespaceSelector" dict "labelSelector" (dict "matchLabels" (include "quorate.clusterLabel" $r | fromYaml)) }}
{{- $node := set (deepCopy $others) "topologyKey" "kubernetes.io/hostname" }}
{{- $zone := set (deepCopy $others) "topologyKey" "topology.kubernetes.io/zone" }}
affinity:
  podAntiAffinity:
    {{- if eq $r.antiAffinity "required" }}
    requiredDuringSchedulingIgnoredDuringExecution:
      - {{ toJson $node }}
    {{- end }}
    preferredDuringSchedulingIgnoredDuringExecution:
      - {weight: 100, podAffinityTerm: {{ toJson $node }}}
      - {weight: 50, podAffinityTerm: {{ toJson $zone }}}
{{- end }}
# There is no init container: the sidecar must vote while the server recovers, or cannot start.
containers:
  - name: quorate
    image: {{ quote $r.sidecar.image }}
    env:
      - name: QUORATE_POD
        valueFrom:
          fieldRef: {fieldPath: metadata.name}
      - name: QUORATE_REVISION
        valueFrom:
          fieldRef: {fieldPath: "metadata.annotations['quorate/revision']"}
    {{- with $backup.envSecret }}
    envFrom:
      - secretRef: {name: {{ quote . }}}
    {{- end }}
    ports:
      - {name: peer, containerPort: 7460}
      - {name: admin, containerPort: 7461}
      - {name: postgres, containerPort: 7464}
      {{- if $r.database }}
      - {name: postgres-read, containerPort: 7465}
      {{- end }}
      - {name: probes, containerPort: 7466}
    readinessProbe:
      httpGet: {path: /healthz, port: probes}
    {{- include "quorate.liveness" . | nindent 4 }}
    {{- if $r.database }}
    lifecycle:
      preStop: # end the sessions of clients, because those with temporary tables cannot exit without the sidecar
        exec:
          command: [touch, /var/lib/quorate/data/server-stops]
    {{- end }}
    {{- include "quorate.unprivileged" . | nindent 4 }}
    {{- include "quorate.resources" (list $r.sidecar.resources (dict "cpu" "100m" "memory" "256Mi")) | nindent 4 }}
    volumeMounts:
      - {name: configuration, mountPath: /etc/quorate}
      - {name: log, mountPath: /var/lib/quorate}
      {{- if $r.database }}
      - {name: server, mountPath: /var/lib/postgresql/data, readOnly: true} # at the path that the server reports
      {{- end }}
      {{- if $r.secret }}
      - {name: certificate, mountPath: /etc/quorate-tls, readOnly: true}
      {{- end }}
      {{- if $backup.filesSecret }}
      - {name: backup-files, mountPath: /etc/quorate-backup, readOnly: true}
      {{- end }}
      {{- if $backup.claim }}
      - {name: backup-store, mountPath: {{ quote $backup.store }}}
      {{- end }}
  {{- if $r.database }}
  - name: postgres
    image: {{ quote $r.postgres.image }}
    args:
      {{- include "quorate.script" (.Files.Get "files/start-server.sh") | nindent 6 }}
      {{- include "quorate.serverArguments" $r | nindent 6 }}
    env:
      - {name: POSTGRES_DB, value: {{ quote $r.postgres.database }}}
      - {name: PGDATA, value: /var/lib/postgresql/data/{{ $r.postgres.directory }}}
      - name: POSTGRES_PASSWORD
        valueFrom:
          secretKeyRef: {name: {{ quote $r.postgres.secret }}, key: password}
    lifecycle:
      preStop: # stop after the sidecar, which hands leadership over while the server still answers
        exec:
          command: [timeout, "60", bash, -c, "while (: </dev/tcp/127.0.0.1/7460) 2>/dev/null; do sleep 0.2; done"]
    {{- include "quorate.unprivileged" . | nindent 4 }}
    {{- include "quorate.resources" (list $r.postgres.resources (dict "cpu" "250m" "memory" "512Mi")) | nindent 4 }}
    volumeMounts:
      - {name: server, mountPath: /var/lib/postgresql/data}
      - {name: memory, mountPath: /dev/shm}
  {{- end }}
volumes:
  - name: configuration
    configMap: {name: quorate}
  {{- with $r.secret }}
  - name: certificate
    secret: {secretName: {{ quote . }}, defaultMode: 0440}
  {{- end }}
  {{- with $backup.filesSecret }}
  - name: backup-files
    secret: {secretName: {{ quote . }}, defaultMode: 0440}
  {{- end }}
  {{- with $backup.claim }}
  - name: backup-store
    persistentVolumeClaim: {claimName: {{ quote . }}}
  {{- end }}
  {{- if $r.database }}
  - name: memory
    emptyDir: {medium: Memory}
  {{- end }}
{{- end -}}

{{- /* The regions of a cluster have this label in all their namespaces. Its value cannot begin or end with - or _. */ -}}
{{- define "quorate.clusterLabel" -}}
quorate/cluster: {{ trimAll "-_" .cluster | quote }}
{{- end -}}

{{- /* quorate.revision changes whenever the region's pod is replaced. By it a hook tells the new sidecar from the old one. */ -}}
{{- define "quorate.revision" -}}
{{- $r := include "quorate.region" . | fromJson -}}
{{- list (include "quorate.regionPod" .) (include "quorate.regionFiles" $r) $r.pod.annotations | toJson | sha256sum | trunc 16 -}}
{{- end -}}
