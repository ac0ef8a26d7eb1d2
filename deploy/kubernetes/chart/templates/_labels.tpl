{{/* Selects the nodes, and no other pods. A StatefulSet's selector cannot change. */}}
{{- define "tollgate.selector" -}}
app.kubernetes.io/name: tollgate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "tollgate.proxy.selector" -}}
app.kubernetes.io/name: tollgate-proxy
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "tollgate.alerts.selector" -}}
app.kubernetes.io/name: tollgate-alerts
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "tollgate.job.selector" -}}
app.kubernetes.io/name: tollgate-job
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels of a pod. Arguments: the root, the name of a selector, and further labels. The selector takes precedence. */}}
{{- define "tollgate.podLabels" -}}
{{- $root := index . 0 -}}
{{- merge (include (index . 1) $root | fromYaml) (index . 2) ($root.Values.commonLabels | default dict) | toYaml -}}
{{- end }}

{{/* The labels of any other object, with the same arguments. */}}
{{- define "tollgate.labelsOf" -}}
{{- $root := index . 0 -}}
{{- $version := dict "app.kubernetes.io/version" $root.Chart.AppVersion -}}
{{- include "tollgate.podLabels" (list $root (index . 1) (merge $version (index . 2))) -}}
{{- end }}

{{- define "tollgate.labels" -}}
{{ include "tollgate.labelsOf" (list . "tollgate.selector" dict) }}
{{- end }}

{{- define "tollgate.proxy.labels" -}}
{{ include "tollgate.labelsOf" (list . "tollgate.proxy.selector" dict) }}
{{- end }}

{{- define "tollgate.job.labels" -}}
{{ include "tollgate.labelsOf" (list . "tollgate.job.selector" dict) }}
{{- end }}
