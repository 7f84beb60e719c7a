{{/*
The values extraEnv, extraVolumes and extraVolumeMounts as `env`, `volumes` and `mounts`, for a pod that runs before the release. A parent
chart may create their Secrets and ConfigMaps only later, so every reference is optional, and other volumes are left out. `variables` names
those that may be unset.
*/}}
{{- define "quorumgate.optionalExtras" -}}
{{- $env := deepCopy (.Values.extraEnv | default list) -}}
{{- $variables := list -}}
{{- range $variable := $env -}}
{{- range pick ($variable.valueFrom | default dict) "secretKeyRef" "configMapKeyRef" -}}
{{- $_ := set . "optional" true -}}
{{- $variables = append $variables $variable.name -}}
{{- end -}}
{{- end -}}
{{- $volumes := list -}}
{{- $mounts := list -}}
{{- range $volume := deepCopy (.Values.extraVolumes | default list) -}}
{{- range pick $volume "secret" "configMap" -}}
{{- $_ := set . "optional" true -}}
{{- $volumes = append $volumes $volume -}}
{{- range $.Values.extraVolumeMounts -}}
{{- /* A missing `subPath` would become a directory. */ -}}
{{- if and (eq .name $volume.name) (not .subPath) }}{{ $mounts = append $mounts . }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- dict "env" $env "variables" $variables "volumes" $volumes "mounts" $mounts | toJson -}}
{{- end }}

{{/*
The part of extraVolumes and extraVolumeMounts that can hold public keys and contracts, as `volumes` and `mounts`. It is for the pods
that read the gateway configuration and are not members. They may run on any machine, so they cannot share a claim or a host path.
*/}}
{{- define "quorumgate.configurationExtras" -}}
{{- $volumes := list -}}
{{- $mounts := list -}}
{{- range $volume := .Values.extraVolumes -}}
{{- if pick $volume "secret" "configMap" "projected" -}}
{{- $volumes = append $volumes $volume -}}
{{- range $.Values.extraVolumeMounts }}{{ if eq .name $volume.name }}{{ $mounts = append $mounts . }}{{ end }}{{ end -}}
{{- end -}}
{{- end -}}
{{- dict "volumes" $volumes "mounts" $mounts | toJson -}}
{{- end }}
