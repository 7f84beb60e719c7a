{{- /* A template, because Helm installs the directory `crds` unconditionally, and never in an upgrade. */}}
{{- $controller := include "quorumgate.controllerValues" . | fromJson }}
{{- if and $controller.enabled $controller.installCRD }}
{{- $existing := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "routepolicies.quorumgate.dev" }}
{{- $owner := dig "metadata" "annotations" dict $existing }}
{{- $isOurs := and (eq (get $owner "meta.helm.sh/release-name") .Release.Name) (eq (get $owner "meta.helm.sh/release-namespace") .Release.Namespace) }}
{{- if or (not $existing) $isOurs }}
{{ .Files.Get "files/routepolicy.yaml" }}
{{- end }}
{{- end }}
