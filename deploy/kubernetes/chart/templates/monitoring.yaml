{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: quorate
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchExpressions:
      - {key: app, operator: In, values: [quorate, quorate-gateway]}
  podMetricsEndpoints:
    - port: probes
      relabelings: # the alerts compare the members of a job, and pods have the same names in all regions
        - {action: replace, targetLabel: job, replacement: "quorate-{{ .Values.cluster }}"}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name], regex: "quorate(-gateway-[0-9]+)?.*", replacement: "{{ .Values.region }}${1}"}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: quorate
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  {{- .Files.Get "files/quorate.rules.yml" | nindent 2 }}
{{- end }}
