{{/* The values under `controller`. `helm upgrade --reuse-values` does not add the defaults of a newer chart, so they are repeated here. */}}
{{- define "quorumgate.controllerValues" -}}
{{- $values := dict "replicas" 2 "className" "quorumgate" "gatewayClass" "auto" "installCRD" true "aggregateRoles" true "service" dict -}}
{{- $_ := set $values "resources" (dict "requests" (dict "cpu" "100m" "memory" "128Mi") "limits" (dict "memory" "1Gi")) -}}
{{- $_ := set $values "hostSharing" "exclusive" -}}
{{- range $key, $value := .Values.controller }}{{ $_ := set $values $key $value }}{{ end -}}
{{- $config := .Values.gateway.config | default dict -}}
{{- if kindIs "string" $config }}{{ $config = fromYaml $config }}{{ end -}}
{{- $_ := set $values "profile" ($values.profile | default ($config.route_defaults).profile | default "transparent") -}}
{{- /* Each class has its own controller name, so that two releases never serve the same Gateway. */ -}}
{{- $suffix := ternary "" (printf "/%s" $values.className) (eq $values.className "quorumgate") -}}
{{- $_ := set $values "controllerName" (printf "quorumgate.dev/controller%s" $suffix) -}}
{{- if eq (toString $values.gatewayClass) "auto" -}}
{{- $_ := set $values "gatewayClass" (.Capabilities.APIVersions.Has "gateway.networking.k8s.io/v1/GatewayClass") -}}
{{- end -}}
{{- toJson $values -}}
{{- end }}

{{/* Selects the controller's pods, which no Service of the gateway may match. */}}
{{- define "quorumgate.controllerSelector" -}}
app.kubernetes.io/name: quorumgate-controller
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The metadata of a resource outside the release's namespace. Takes the root context and the whole name. */}}
{{- define "quorumgate.clusterMetadata" -}}
name: {{ last . | quote }}
labels:
  {{- (include "quorumgate.metadata" (list (first .) "") | fromYaml).labels | toYaml | nindent 2 }}
{{- end }}

{{/* The controller's rights in each namespace that it watches. */}}
{{- define "quorumgate.namespaceRules" -}}
- {apiGroups: [""], resources: [services], verbs: [list, watch]}
- {apiGroups: [""], resources: [secrets, configmaps], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [events], verbs: [create]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses], verbs: [list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [patch]}
- apiGroups: [gateway.networking.k8s.io]
  resources: [gateways, httproutes, grpcroutes, tlsroutes, tcproutes, referencegrants, backendtlspolicies]
  verbs: [list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gateways/status, httproutes/status, grpcroutes/status, tlsroutes/status, tcproutes/status, backendtlspolicies/status]
  verbs: [patch]
- {apiGroups: [quorumgate.dev], resources: [routepolicies], verbs: [list, watch]}
- {apiGroups: [quorumgate.dev], resources: [routepolicies/status], verbs: [patch]}
{{- end }}
