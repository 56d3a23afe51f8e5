{{- $r := include "quorate.region" . | fromJson -}}
{{- if $r.gateways -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate-gateway
spec:
  serviceName: quorate-gateway
  replicas: {{ len $r.gateways }}
  podManagementPolicy: Parallel # none is ready before the cluster is created, which needs all of them
  minReadySeconds: 5
  selector:
    matchLabels: {app: quorate-gateway}
  template:
    metadata:
      labels: {app: quorate-gateway}
      annotations:
        {{- merge (dict "quorate/configuration" (include "quorate.gatewayFiles" $r | sha256sum)) $r.pod.annotations | toYaml | nindent 8 }}
    spec:
      {{- include "quorate.pod" $r | nindent 6 }}
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity: # away from the server and from each other, where there are enough nodes
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range $app, $weight := dict "quorate" 100 "quorate-gateway" 50 }}
            - weight: {{ $weight }}
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: {{ $app }}}
            {{- end }}
      containers:
        - name: quorate
          image: {{ quote $r.sidecar.image }}
          args: [run, "--config=/etc/quorate/$(POD).yaml"]
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: QUORATE_POD, value: $(POD)}
            {{- if $r.secret }}
            - {name: PAXOSCTL_CERT, value: "/etc/quorate-tls/$(POD)/tls.crt"}
            {{- end }}
          ports:
            - {name: peer, containerPort: 7460}
            - {name: admin, containerPort: 7461}
            - {name: postgres, containerPort: 7464}
            - {name: probes, containerPort: 7466}
          readinessProbe: # a gateway that knows of no leader gets no new clients
            httpGet: {path: /readyz, port: probes}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 4
          {{- include "quorate.liveness" . | nindent 10 }}
          lifecycle:
            preStop: # accept clients until every node has taken the pod out of the Service
              exec:
                command: [sleep, "5"]
          {{- include "quorate.unprivileged" . | nindent 10 }}
          {{- include "quorate.resources" (list $r.gateway.resources (dict "cpu" "100m" "memory" "128Mi")) | nindent 10 }}
          volumeMounts:
            - {name: configuration, mountPath: /etc/quorate}
            - {name: log, mountPath: /var/lib/quorate}
            {{- if $r.secret }}
            {{- range $r.gateways }}
            - {name: certificate{{ .suffix }}, mountPath: /etc/quorate-tls/quorate{{ .suffix }}, readOnly: true}
            {{- end }}
            {{- end }}
      volumes:
        - name: configuration
          configMap: {name: quorate-gateway}
        {{- if $r.secret }}
        {{- range $r.gateways }}
        - name: certificate{{ .suffix }}
          secret: {secretName: {{ $r.secret }}{{ .suffix }}, defaultMode: 0440}
        {{- end }}
        {{- end }}
  volumeClaimTemplates:
    {{- include "quorate.claim" (list $r "log" $r.gateway.storage) | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate-gateway
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: quorate-gateway}
{{- end }}
