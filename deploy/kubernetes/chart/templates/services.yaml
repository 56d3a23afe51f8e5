{{- /* quorate.service begins a Service. It takes a name, an entry of services, and a member for the placeholders in annotations. */ -}}
{{- define "quorate.service" -}}
{{- $service := index . 1 -}}
{{- $member := last . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ first . }}
  {{- with $service.annotations }}
  annotations:
    {{- range $key, $value := . }}
    {{ quote $key }}: {{ $value | replace "{host}" $member.host | replace "{member}" $member.name | quote }}
    {{- end }}
  {{- end }}
spec:
  type: {{ $service.type }}
  {{- if and $service.sourceRanges (eq $service.type "LoadBalancer") }}
  loadBalancerSourceRanges: {{ toJson $service.sourceRanges }}
  {{- end }}
{{- end -}}

{{- $r := include "quorate.region" . | fromJson -}}
# For applications, whichever region leads.
{{ include "quorate.service" (list "quorate" $r.services.write $r.own) }}
{{- if and $r.gateways $r.services.write.useGateways }}
  selector: {app: quorate-gateway}
  ports:
    - {name: postgres, port: 5432, targetPort: 7464}
{{- else }}
  publishNotReadyAddresses: true # the sidecar takes sessions to the leader while its server is down
  selector: {app: quorate}
  ports:
    - {name: postgres, port: 5432, targetPort: 7464}
    {{- if $r.database }}
    - {name: postgres-read, port: 5433, targetPort: 7465}
    {{- end }}
{{- end }}
{{- if $r.database }}
---
# For applications that read this region's database.
{{ include "quorate.service" (list "quorate-read" $r.services.read $r.own) }}
  publishNotReadyAddresses: true
  selector: {app: quorate}
  ports:
    - {name: postgres, port: 5432, targetPort: 7465}
{{- end }}
{{- range prepend $r.gateways $r.own }}
---
# For the other members, also before this one is ready.
{{ include "quorate.service" (list (print "quorate-peers" .suffix) $r.services.peers .) }}
  publishNotReadyAddresses: true
  {{- if .suffix }}
  selector: {statefulset.kubernetes.io/pod-name: quorate{{ .suffix }}}
  {{- else }}
  selector: {app: quorate}
  {{- end }}
  ports:
    - {name: peer, port: {{ .port }}, targetPort: 7460{{ if eq $r.services.peers.type "NodePort" }}, nodePort: {{ .port }}{{ end }}}
{{- end }}
---
# For paxosctl in other pods.
{{ include "quorate.service" (list "quorate-admin" (dict "type" "ClusterIP") $r.own) }}
  publishNotReadyAddresses: true
  selector: {app: quorate}
  ports:
    - {name: admin, port: 7461, targetPort: 7461}
