{{/* Short enough for the suffixes of Services, and for the names of a Deployment's pods. */}}
{{- define "quorumgate.fullname" -}}
{{- $name := ternary .Release.Name (printf "%s-quorumgate" .Release.Name) (contains "quorumgate" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 40 | trimSuffix "-" -}}
{{- end }}

{{/* Two release names that differ only after the cut would share their resources. A hash would rename the claims of an existing release. */}}
{{- define "quorumgate.checkName" -}}
{{- if and (gt (len .Release.Name) 40) (not .Values.fullnameOverride) -}}
{{- $name := include "quorumgate.fullname" . -}}
{{- $owner := dig "metadata" "labels" "app.kubernetes.io/instance" .Release.Name (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) -}}
{{- if ne $owner .Release.Name -}}
{{- fail (printf "Resource names keep 40 characters of the release name, and %s belongs to the release %s. Set fullnameOverride to a unique name." $name $owner) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* Selects voters and non-voters. */}}
{{- define "quorumgate.selector" -}}
app.kubernetes.io/name: quorumgate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the pods of hooks, backups and restores, which no Service may match. */}}
{{- define "quorumgate.hookSelector" -}}
app.kubernetes.io/name: quorumgate-hook
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Takes the root context and a name suffix. */}}
{{- define "quorumgate.metadata" -}}
{{- $ := first . -}}
name: {{ include "quorumgate.fullname" $ }}{{ last . }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "quorumgate.selector" $ | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
  helm.sh/chart: {{ printf "%s-%s" $.Chart.Name $.Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The DNS name of the voters' headless Service. */}}
{{- define "quorumgate.votersDomain" -}}
{{ include "quorumgate.fullname" . }}-voters.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The voters' node names, separated by commas. */}}
{{- define "quorumgate.voterNames" -}}
{{- range until (int .Values.voters.replicas) }}{{ if . }},{{ end }}{{ include "quorumgate.fullname" $ }}-{{ . }}{{ end -}}
{{- end }}

{{- define "quorumgate.votersSecret" -}}
{{ .Values.certificates.votersSecret | default (printf "%s-voters" (include "quorumgate.fullname" .)) }}
{{- end }}

{{- define "quorumgate.nonVotersSecret" -}}
{{ .Values.certificates.nonVotersSecret | default (printf "%s-non-voters" (include "quorumgate.fullname" .)) }}
{{- end }}

{{- define "quorumgate.gatewayConfigMap" -}}
{{ .Values.gateway.existingConfigMap | default (printf "%s-gateway" (include "quorumgate.fullname" .)) }}
{{- end }}
