{{- /* A template, because Helm installs the directory `crds` unconditionally, and never in an upgrade. */}}
{{- $controller := include "quorumgate.controllerValues" . | fromJson }}
{{- if and $controller.enabled $controller.installCRD }}
{{- $existing := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "routepolicies.quorumgate.dev" }}
{{- $owner := dig "metadata" "annotations" dict $existing }}
{{- $isOurs := and (eq (get $owner "meta.helm.sh/release-name") .Release.Name) (eq (get $owner "meta.helm.sh/release-namespace") .Release.Namespace) }}
{{- if or (not $existing) $isOurs }}
{{- $crd := .Files.Get "files/routepolicy.yaml" | fromYaml }}
{{- $spec := .Files.Get "files/routepolicy-spec.json" | fromJson }}
{{- $_ := set (first $crd.spec.versions).schema.openAPIV3Schema.properties.spec "properties" $spec.properties }}
{{ toYaml $crd }}
{{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  {{- include "quorumgate.clusterMetadata" (list $ $crd.metadata.name) | nindent 2 }}
spec:
  matchConstraints:
    resourceRules:
      - {apiGroups: [quorumgate.dev], apiVersions: [v1alpha1], resources: [routepolicies], operations: [CREATE, UPDATE]}
  # An invalid policy that already exists must still be able to lose its finalizers.
  matchConditions:
    - {name: spec-changes, expression: "oldObject == null || object.spec != oldObject.spec"}
  variables:
    - {name: spec, expression: dyn(object.spec)}
  validations:
    {{- toYaml $spec.validations | nindent 4 }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  {{- include "quorumgate.clusterMetadata" (list $ $crd.metadata.name) | nindent 2 }}
spec:
  policyName: {{ $crd.metadata.name }}
  validationActions: [Deny]
{{- end }}
{{- end }}
{{- end }}
