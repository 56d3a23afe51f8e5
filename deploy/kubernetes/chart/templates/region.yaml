{{- $r := include "quorate.region" . | fromJson -}}
{{- $backup := ternary $r.backup dict $r.database -}}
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
  selector:
    matchLabels: {app: quorate}
  template:
    metadata:
      labels: {app: quorate}
      annotations:
        {{- merge (dict "quorate/configuration" (include "quorate.regionFiles" $r | sha256sum)) $r.pod.annotations | toYaml | nindent 8 }}
    spec:
      {{- include "quorate.pod" $r | nindent 6 }}
      terminationGracePeriodSeconds: 120
      # There is no init container: the sidecar must vote while the server recovers, or cannot start.
      containers:
        - name: quorate
          image: {{ quote $r.sidecar.image }}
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
          {{- include "quorate.liveness" . | nindent 10 }}
          {{- include "quorate.unprivileged" . | nindent 10 }}
          resources: {{ toJson $r.sidecar.resources }}
          volumeMounts:
            - {name: configuration, mountPath: /etc/quorate}
            - {name: log, mountPath: /var/lib/quorate}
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
            - --wal_level=logical
            {{- range $name, $value := $r.postgres.settings }}
            - {{ printf "--%s=%s" $name (kindIs "string" $value | ternary $value (toJson $value)) | quote }}
            {{- end }}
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
          {{- include "quorate.unprivileged" . | nindent 10 }}
          resources: {{ toJson $r.postgres.resources }}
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
  volumeClaimTemplates:
    {{- if $r.database }}
    {{- include "quorate.claim" (list $r "server" $r.postgres.storage) | nindent 4 }}
    {{- end }}
    {{- include "quorate.claim" (list $r "log" $r.sidecar.storage) | nindent 4 }}
