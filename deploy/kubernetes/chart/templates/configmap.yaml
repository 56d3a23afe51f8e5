{{- $r := include "quorate.region" . | fromJson -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate
data:
  {{- include "quorate.regionFiles" $r | nindent 2 }}
{{- if $r.gateways }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate-gateway
data:
  {{- include "quorate.gatewayFiles" $r | trim | nindent 2 }}
{{- end }}
