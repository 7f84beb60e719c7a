{{/* The node file. Takes the root context and the role: `voter` or `non-voter`. */}}
{{- define "quorumgate.nodeFile" -}}
{{- $ := first . -}}
{{- $file := mergeOverwrite (include "quorumgate.nodeDefaults" . | fromYaml) (deepCopy $.Values.node) -}}
{{- $needsCertificate := and ($file.https).client_ca (ne (($file.https).client_certificate | toString | lower) "optional") -}}
{{- /* Versions before 0.7 reject this key. */ -}}
{{- $knowsKey := not (regexMatch "^v?0\\.[0-6]\\." (toString $.Values.image.tag)) -}}
{{- if and $needsCertificate $knowsKey ($file.http).listen (not (hasKey $file.http "serves_routes")) -}}
{{- fail "node.https requires client certificates, which the HTTP port does not. Set node.http.serves_routes to false or true." -}}
{{- end -}}
{{- toYaml $file -}}
{{- end }}

{{- define "quorumgate.nodeDefaults" -}}
{{- $ := first . -}}
{{- $isIPv6 := eq $.Values.ipFamily "IPv6" -}}
{{- $any := ternary "[::]" "0.0.0.0" $isIPv6 -}}
{{- /* A dual-stack Service also sends clients to the pods' other address. */ -}}
{{- $clients := ternary "[::]" $any (contains "DualStack" (cat $.Values.service.ipFamilyPolicy (($.Values.controller).service).ipFamilyPolicy)) -}}
{{- $domain := include "quorumgate.votersDomain" $ -}}
name: ${POD_NAME}
# A subdirectory, because a node must own its directory and the root of a volume belongs to root.
data: /data/node
cluster:
  listen: "{{ $any }}:7100"
  {{- if eq (last .) "voter" }}
  advertise: ${POD_NAME}.{{ $domain }}:7100
  bootstrap: {{ include "quorumgate.fullname" $ }}-0
  {{- else }}
  advertise: "{{ ternary "[${POD_IP}]" "${POD_IP}" $isIPv6 }}:7100"
  role: non-voter
  {{- end }}
  peers:
    {{- range include "quorumgate.voterNames" $ | splitList "," }}
    {{ . }}: {{ . }}.{{ $domain }}:7100
    {{- end }}
  tls: {ca: /tls/cluster/ca.crt, certificate: /tls/cluster/tls.crt, key: /tls/cluster/tls.key}
{{- $resources := (ternary $.Values.voters $.Values.nonVoters (eq (last .) "voter")).resources | default dict }}
{{- $cpu := ($resources.requests).cpu | default ($resources.limits).cpu | default 0 | toString }}
{{- $cores := divf (trimSuffix "m" $cpu) (ternary 1000 1 (hasSuffix "m" $cpu)) | ceil }}
http: {listen: "{{ $clients }}:8080", workers: {{ max 2 $cores }}}
# Fixed, so that the drain fits `terminationGracePeriodSeconds`. Kubernetes removes a stopping pod from its Services.
limits: {drain_delay: 5s}
health:
  listen: "{{ $any }}:9102"
  metrics: true
  ready_voters: {{ include "quorumgate.fullname" $ }}-ready-voters.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
{{- with $.Values.https.secrets }}
https:
  listen: "{{ $clients }}:8443"
  certificates:
    {{- range $index, $_ := . }}
    - {certificate: /tls/https-{{ $index }}/tls.crt, key: /tls/https-{{ $index }}/tls.key}
    {{- end }}
{{- end }}
{{- $hasController := and ($.Values.controller).enabled (eq (last .) "voter") }}
{{- if or $.Values.admin.tlsSecret $hasController }}
admin:
  {{- if $hasController }}
  controller: {listen: "{{ $any }}:9444", certificate: /tls/cluster/tls.crt, key: /tls/cluster/tls.key, token_file: /tls/controller/token}
  {{- end }}
  {{- if $.Values.admin.tlsSecret }}
  https: {listen: "{{ $any }}:9443", certificate: /tls/admin/tls.crt, key: /tls/admin/tls.key}
  {{- end }}
{{- end }}
{{- with $.Values.quotaService }}
{{- if .enabled }}
{{- if eq (empty .tlsSecret) (not .plaintext) }}
{{- fail "Set exactly one of quotaService.tlsSecret and quotaService.plaintext." }}
{{- end }}
{{- if and .requireClientCertificate .plaintext }}
{{- fail "quotaService.requireClientCertificate needs quotaService.tlsSecret." }}
{{- end }}
{{- if not (or .tokenSecret .requireClientCertificate .allow) }}
{{- fail "The quota service needs authentication: set quotaService.tokenSecret, quotaService.requireClientCertificate or quotaService.allow." }}
{{- end }}
quota_service:
  listen: "{{ $any }}:8081"
  {{- with .allow }}
  allow: {{ toJson . }}
  {{- end }}
  {{- if .plaintext }}
  plaintext: true
  {{- else }}
  tls:
    certificate: /tls/quota-service/tls.crt
    key: /tls/quota-service/tls.key
    {{- if .requireClientCertificate }}
    client_ca: /tls/quota-service/ca.crt
    {{- end }}
  {{- end }}
  {{- if .tokenSecret }}
  tokens: [{file: /tls/quota-service-token/token}]
  {{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Not empty if a proxy reports the client's address even through kube-proxy. That needs trust in the nodes' private network, so the public
ranges of a CDN alone do not count.
*/}}
{{- define "quorumgate.isBehindProxy" -}}
{{- $trusted := list (.Values.node.http).trusted_proxies ((.Values.node.http).proxy_protocol).from | toJson | lower -}}
{{- if regexMatch `"(10\.|100\.(6[4-9]|[7-9][0-9]|1[01][0-9]|12[0-7])\.|172\.(1[6-9]|2[0-9]|3[01])\.|192\.168\.|f[cd]|\$)|/0"` $trusted }}true{{ end -}}
{{- end }}

{{/*
The `externalTrafficPolicy` of a Service, which may be empty. Takes the root context and the Service's values. `Local` keeps the client's
address. Behind a listed proxy, it would change the address from which that proxy connects.
*/}}
{{- define "quorumgate.trafficPolicy" -}}
{{- $service := last . -}}
{{- if $service.externalTrafficPolicy -}}
{{ $service.externalTrafficPolicy }}
{{- else if and (eq ($service.type | default "LoadBalancer") "LoadBalancer") (not (include "quorumgate.isBehindProxy" (first .))) -}}
Local
{{- end -}}
{{- end }}

{{/* The files of the gateway configuration, as the data of a ConfigMap. The placeholder is hidden, so it is not one of them. */}}
{{- define "quorumgate.gatewayFiles" -}}
{{- $files := deepCopy .Values.gateway.files -}}
{{- with .Values.gateway.config -}}
{{- $_ := set $files "gateway.yaml" (ternary . (toYaml .) (kindIs "string" .)) -}}
{{- end -}}
{{- /* With the controller, a configuration needs no routes of its own. The lists of all files are concatenated. */ -}}
{{- if and $files (.Values.controller).enabled -}}
{{- $files = merge $files (dict "zz-optional-routes.yaml" "routes: []\n") -}}
{{- end -}}
{{- $files | default (dict ".placeholder" (.Files.Get "files/placeholder.yaml")) | toYaml -}}
{{- end }}
