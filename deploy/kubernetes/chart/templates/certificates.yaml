{{- $r := include "quorate.region" . | fromJson -}}
{{- if $r.tls.issuer -}}
{{- $hosts := list "localhost" -}}
{{- range list "quorate" "quorate-read" "quorate-admin" -}}
  {{- $service := print . "." $.Release.Namespace -}}
  {{- $hosts = concat $hosts (list . $service (print $service ".svc") (print $service ".svc.cluster.local")) -}}
{{- end -}}
{{- /* The hooks only read. In a member's pod, paxosctl administers with the member's own certificate. */ -}}
{{- range concat (list $r.own (dict "name" "role/read" "suffix" "-paxosctl")) $r.gateways }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $r.secret }}{{ .suffix }}
spec:
  secretName: {{ $r.secret }}{{ .suffix }}
  issuerRef: {{ dict "name" $r.tls.issuer "kind" $r.tls.issuerKind "group" $r.tls.issuerGroup | toJson }}
  commonName: {{ quote .name }}
  uris: ["quorate://{{ $r.cluster }}/{{ .name }}"]
  {{- if .peer }}
  dnsNames: {{ concat $hosts $r.tls.hosts | uniq | toJson }}
  ipAddresses: [127.0.0.1]
  {{- end }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  duration: 2160h0m0s
  renewBefore: 1080h0m0s # before HEALTH warns, at 30 days
{{- end }}
{{- end }}
