{{/*
quorate.region is what every template begins with: the values with this region's overrides, as JSON, and

  own        this region as a member: name, peer, host, port, suffix (of its objects' names), and kind unless it is a voter
  gateways   its gateways, likewise
  members    the list "regions" of region.yaml
  database   whether this region has one
  secret     the name of the Secret with this region's certificate; empty without TLS
*/}}
{{- define "quorate.region" -}}
{{- $r := deepCopy .Values -}}
{{- $members := list -}}
{{- $allGateways := list -}}
{{- range $entry := .Values.regions -}}
  {{- $members = append $members (pick $entry "name" "peer" "kind") -}}
  {{- $gateways := list -}}
  {{- range $i, $peer := include "quorate.gatewayAddresses" $entry | fromJsonArray -}}
    {{- $gateway := dict "name" (printf "%s-gateway-%d" $entry.name $i) "peer" $peer "kind" "gateway" -}}
    {{- $allGateways = append $allGateways $gateway -}}
    {{- $gateways = append $gateways (include "quorate.member" (list $gateway (printf "-gateway-%d" $i)) | fromJson) -}}
  {{- end -}}
  {{- if eq $entry.name $.Values.region -}}
    {{- $r = mergeOverwrite $r (omit $entry "name" "peer" "kind" "gateways" | deepCopy) -}}
    {{- $_ := set $r "own" (include "quorate.member" (list $entry "") | fromJson) -}}
    {{- $_ = set $r "gateways" $gateways -}}
  {{- end -}}
{{- end -}}
{{- if not $r.own -}}
  {{- fail (printf "region: %s is not listed in regions" $r.region) -}}
{{- end -}}
{{- $_ := set $r "members" (concat $members $allGateways) -}}
{{- $_ = set $r "database" (ne ($r.own.kind | default "") "witness") -}}
{{- $_ = set $r "secret" ($r.tls.issuer | empty | ternary $r.tls.secret "quorate-tls") -}}
{{- $_ = set $r.postgres "image" ($r.postgres.image | default (printf "postgres:%d-trixie" (int $r.postgres.version))) -}}
{{- $_ = set $r.sidecar "image" ($r.sidecar.image | default (printf "quorate:%d" (int $r.postgres.version))) -}}
{{- /* helm upgrade --reuse-values brings the defaults of the earlier chart, which may lack these. */ -}}
{{- $_ = set $r "antiAffinity" ($r.antiAffinity | default "preferred") -}}
{{- $_ = set $r "awaitSeconds" ($r.awaitSeconds | default 240) -}}
{{- toJson $r -}}
{{- end -}}

{{- define "quorate.member" -}}
{{- $entry := first . -}}
{{- $port := regexFind "[0-9]+$" $entry.peer -}}
{{- merge (pick $entry "name" "peer" "kind") (dict "host" (trimSuffix (print ":" $port) $entry.peer) "port" $port "suffix" (last .)) | toJson -}}
{{- end -}}

{{/* A number of gateways stands for the region's address with -gateway-N after the first label, as in the names of their Services. */}}
{{- define "quorate.gatewayAddresses" -}}
{{- if kindIs "slice" .gateways -}}
  {{- toJson .gateways -}}
{{- else -}}
  {{- $addresses := list -}}
  {{- range $i := until (int .gateways) -}}
    {{- if regexMatch `^(\[|[0-9.]+:)` $.peer -}}
      {{- fail (printf "regions: the peer of %s is an IP address, so list the host:port of each of its gateways" $.name) -}}
    {{- end -}}
    {{- $addresses = append $addresses (regexReplaceAll `^([^.:]+)` $.peer (printf "${1}-gateway-%d" $i)) -}}
  {{- end -}}
  {{- toJson $addresses -}}
{{- end -}}
{{- end -}}

{{/* quorate.file is the region.yaml of a member. It takes the region, the member, and the directory of its certificate. */}}
{{- define "quorate.file" -}}
{{- $r := index . 0 -}}
{{- $member := index . 1 -}}
{{- $certificates := index . 2 -}}
{{- $file := deepCopy ($r.config | default dict) -}}
{{- if kindIs "invalid" $file.enforce_pg_hba -}}
  {{- $_ := set $file "enforce_pg_hba" true -}}
{{- end -}}
{{- if kindIs "bool" $file.peer_compression -}}{{/* Helm reads on and off as booleans. */}}
  {{- $_ := set $file "peer_compression" (ternary "on" "off" $file.peer_compression) -}}
{{- end -}}
{{- $listen := dict "peer" "0.0.0.0:7460" "admin" "0.0.0.0:7461" "postgres" "0.0.0.0:7464" "probes" "0.0.0.0:7466" -}}
{{- if has $member.kind (list "witness" "gateway") -}}
  {{- $file = omit $file "postgres" "backup" -}}
{{- else -}}
  {{- $_ := set $listen "postgres_read" "0.0.0.0:7465" -}}
  {{- $_ = set $file "postgres" (set ($file.postgres | default dict) "dsn" (print "postgres://postgres@127.0.0.1/" $r.postgres.database)) -}}
  {{- if $r.backup.store -}}
    {{- $_ = set $file "backup" (merge ($file.backup | default dict) (pick $r.backup "store" "recipients")) -}}
  {{- end -}}
{{- end -}}
{{- if $r.secret -}}
  {{- $tls := dict "ca" (print $certificates "/ca.crt") "cert" (print $certificates "/tls.crt") "key" (print $certificates "/tls.key") -}}
  {{- if $r.tls.allowPlain }}{{ $_ := set $tls "allow_plain" true }}{{ end -}}
  {{- $_ := set $file "tls" $tls -}}
{{- else -}}
  {{- $_ := set $file "tls" (dict "insecure" true) -}}
{{- end -}}
{{- merge $file (dict "cluster" $r.cluster "region" $member.name "data_dir" "/var/lib/quorate/data" "listen" $listen "regions" $r.members) | toYaml -}}
{{- end -}}

{{- define "quorate.regionFiles" -}}
region.yaml: |
  {{- include "quorate.file" (list . .own "/etc/quorate-tls") | nindent 2 }}
{{- end -}}

{{/* The pods of a StatefulSet differ only in their names, so each gateway finds its files under the name of its pod. */}}
{{- define "quorate.gatewayFiles" -}}
{{- range .gateways }}
quorate{{ .suffix }}.yaml: |
  {{- include "quorate.file" (list $ . (print "/etc/quorate-tls/quorate" .suffix)) | nindent 2 }}
{{- end }}
{{- end -}}
