{{- /* What the chart refuses beyond values.schema.json. This file renders nothing. */ -}}
{{- $r := include "quorate.region" . | fromJson -}}
{{- $config := $r.config | default dict -}}

{{- if ne 1 (list $r.tls.issuer $r.tls.secret $r.tls.insecure | compact | len) -}}
  {{- fail "tls: set exactly one of issuer, secret and insecure. Without TLS, anyone who reaches the ports can read and change everything" -}}
{{- end -}}
{{- if and $r.tls.insecure $r.tls.allowPlain -}}
  {{- fail "tls.allowPlain: needs tls.issuer or tls.secret" -}}
{{- end -}}
{{- range $r.tls.hosts -}}
  {{- if regexMatch `^[0-9.]+$|:` . -}}
    {{- fail (printf "tls.hosts: %s is no DNS name, so no client would accept the certificate for it; give a name without a port, or use tls.secret" .) -}}
  {{- end -}}
{{- end -}}
{{- range $name, $service := $r.services -}}
  {{- if and (or $r.tls.insecure $r.tls.allowPlain) (ne $service.type "ClusterIP") -}}
    {{- fail (printf "services.%s.type: %s would publish a port that answers without TLS; use ClusterIP while tls.insecure or tls.allowPlain is set" $name $service.type) -}}
  {{- end -}}
{{- end -}}

{{- $names := dict -}}
{{- $peers := dict -}}
{{- $gateways := 0 -}}
{{- $voters := 0 -}}
{{- range $r.members -}}
  {{- if or (hasKey $names .name) (hasKey $peers .peer) -}}
    {{- fail (printf "regions: %s at %s has the name or the address of another member" .name .peer) -}}
  {{- end -}}
  {{- if gt (len .name) 32 -}}
    {{- fail (printf "regions: the name of gateway %s is longer than 32 characters" .name) -}}
  {{- end -}}
  {{- $_ := set $names .name true -}}
  {{- $_ = set $peers .peer true -}}
  {{- if gt (regexFind "[0-9]+$" .peer | atoi) 65535 -}}
    {{- fail (printf "regions: the port of %s at %s is above 65535" .name .peer) -}}
  {{- end -}}
  {{- $kind := .kind | default "voter" -}}
  {{- if eq $kind "gateway" }}{{ $gateways = add1 $gateways }}{{ end -}}
  {{- if eq $kind "voter" }}{{ $voters = add1 $voters }}{{ end -}}
{{- end -}}
{{- if gt $gateways 16 -}}
  {{- fail (printf "regions: %d gateways; at most 16 are possible" $gateways) -}}
{{- end -}}
{{- if not $voters -}}
  {{- fail "regions: none is a voter with a database, so no region could lead" -}}
{{- end -}}
{{- if eq $r.services.peers.type "NodePort" -}}
  {{- $ports := dict -}}
  {{- range prepend $r.gateways $r.own -}}
    {{- if hasKey $ports .port -}}
      {{- fail (printf "regions: %s and %s would both get node port %s; list the host:port of each gateway, with a port of its own" (get $ports .port) .name .port) -}}
    {{- end -}}
    {{- $_ := set $ports .port .name -}}
  {{- end -}}
{{- end -}}

{{- range $key := list "cluster" "region" "regions" "data_dir" "listen" "tls" "postgres.dsn" "log.dir" "log.dirs" "backup.store" "backup.recipients" -}}
  {{- $path := splitList "." $key -}}
  {{- if hasKey (eq 1 (len $path) | ternary $config (get $config (first $path) | default dict)) (last $path) -}}
    {{- fail (printf "config.%s: the chart writes this setting; leave it out" $key) -}}
  {{- end -}}
{{- end -}}
{{- with $config.feed -}}
  {{- if and .enabled (not .external_url) -}}
    {{- fail "config.feed: the chart has no Services for the embedded change feed; set feed.external_url" -}}
  {{- end -}}
{{- end -}}
{{- if regexMatch `://[^/"]*@` (list $config $r.backup.store | toJson) -}}
  {{- fail "config, backup.store: a URL has credentials, which anyone who reads the ConfigMap would see; leave them out" -}}
{{- end -}}
{{- if ne (hasPrefix "/" $r.backup.store) (not (empty $r.backup.claim)) -}}
  {{- fail "backup: a store that is a directory needs a claim, and a claim needs such a store" -}}
{{- end -}}
{{- if and (not $r.backup.store) (or $r.backup.recipients $config.backup) -}}
  {{- fail "backup.store: missing, so no backup would be taken" -}}
{{- end -}}
{{- if and $r.backup.store (eq (empty $r.backup.recipients) (empty ($config.backup | default dict).plain)) -}}
  {{- fail "backup: set either recipients, from paxosctl backup keygen, or config.backup.plain" -}}
{{- end -}}

{{- /* The sidecar sets some of these with ALTER SYSTEM, which the command line would override. */ -}}
{{- range list "wal_level" "port" "listen_addresses" "data_directory" "synchronous_standby_names" "default_transaction_read_only" -}}
  {{- if hasKey ($r.postgres.settings | default dict) . -}}
    {{- fail (printf "postgres.settings.%s: the chart or the sidecar sets this; leave it out" .) -}}
  {{- end -}}
{{- end -}}
{{- $version := int $r.postgres.version | toString -}}
{{- $tagged := include "quorate.majorInTag" $r.postgres.image -}}
{{- if and $tagged (ne $tagged $version) -}}
  {{- fail (printf "postgres.image: %s is not of postgres.version %s" $r.postgres.image $version) -}}
{{- end -}}

{{- /* The rest compares with what runs, also under --no-hooks and when the chart takes over a manifest. helm template finds nothing. */ -}}
{{- with lookup "v1" "ConfigMap" .Release.Namespace "quorate" -}}
  {{- $running := get (.data | default dict) "region.yaml" | fromYaml -}}
  {{- range $key := list "cluster" "region" -}}
    {{- if ne (get $running $key | toString) (get $r $key) -}}
      {{- fail (printf "%s: this namespace runs %v, which cannot become %s; check --kube-context and --namespace" $key (get $running $key) (get $r $key)) -}}
    {{- end -}}
  {{- end -}}
  {{- if and (ne (toString $running.enforce_pg_hba) "true") (kindIs "invalid" $config.enforce_pg_hba) -}}
    {{- fail "config.enforce_pg_hba: missing, and this region has it off, so that a role's password is enough from any address. Set it to true if pg_hba.conf admits your applications, as that of the image does, or to false to go on as before; see docs/guides/security.md" -}}
  {{- end -}}
{{- end -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace "quorate" -}}
{{- /* While the StatefulSet is being made again, its pod tells what runs. */ -}}
{{- with $set | default (lookup "v1" "Pod" .Release.Namespace "quorate-0") -}}
  {{- $server := dict -}}
  {{- range (.spec.template | default .).spec.containers -}}
    {{- if eq .name "postgres" }}{{ $server = . }}{{ end -}}
  {{- end -}}
  {{- if ne $r.database (not (empty $server)) -}}
    {{- fail "regions: a witness cannot get a database, and no other region can become a witness; remove the region and add it again" -}}
  {{- end -}}
  {{- if $server -}}
    {{- $env := dict -}}
    {{- range $server.env }}{{ $_ := set $env .name (.value | default "") }}{{ end -}}
    {{- if ne (get $env "POSTGRES_DB") $r.postgres.database -}}
      {{- fail (printf "postgres.database: this region has the database %s, whose name cannot change" (get $env "POSTGRES_DB")) -}}
    {{- end -}}
    {{- $was := dig "annotations" "quorate/postgres-version" (include "quorate.majorInTag" $server.image | default $version) .metadata -}}
    {{- $moves := ne (get $env "PGDATA") (print "/var/lib/postgresql/data/" $r.postgres.directory) -}}
    {{- if and (ne $was $version) (not (and $moves (eq $was (int $r.postgres.upgradeFrom | toString)))) -}}
      {{- fail (printf "postgres.version: this region runs %s; to seed it with %s, set postgres.upgradeFrom to %s and choose a new postgres.directory" $was $version $was) -}}
    {{- end -}}
    {{- if and $moves (eq $was $version) -}}
      {{- fail (printf "postgres.directory: the data is in %s; another directory needs a new major version" (get $env "PGDATA")) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- with $set -}}
  {{- include "quorate.sameClaims" (list $r . (dict "server" $r.postgres.storage "log" $r.sidecar.storage)) -}}
  {{- if ne .spec.podManagementPolicy "Parallel" -}}
    {{- fail (printf "StatefulSet quorate has a podManagementPolicy that Kubernetes cannot change. Delete it without its pod, which keeps running, and repeat this command: kubectl --namespace %s delete statefulset quorate --cascade=orphan" $.Release.Namespace) -}}
  {{- end -}}
{{- end -}}
{{- with and $r.gateways (lookup "apps/v1" "StatefulSet" .Release.Namespace "quorate-gateway") -}}
  {{- include "quorate.sameClaims" (list $r . (dict "log" $r.gateway.storage)) -}}
{{- end -}}
