{{- /* A rule with an empty `from` admits everyone, so an empty list must render no rule. */}}
{{- if (.Values.networkPolicy).enabled }}
{{- $policy := .Values.networkPolicy -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "tollgate.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tollgate.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "tollgate.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7601}]
      from:
        - podSelector:
            matchLabels:
              {{- include "tollgate.selector" . | nindent 14 }}
    - ports: [{port: 7600}]
      from:
        {{- range list "tollgate.selector" "tollgate.proxy.selector" "tollgate.job.selector" "tollgate.alerts.selector" }}
        - podSelector:
            matchLabels:
              {{- include . $ | nindent 14 }}
        {{- end }}
        {{- with $policy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- with $policy.monitoring }}
    - ports: [{port: 7602}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
{{- if (.Values.proxy).enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "tollgate.name" . }}-proxy
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tollgate.proxy.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "tollgate.proxy.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  {{- if or $policy.callers $policy.monitoring }}
  ingress:
    {{- with $policy.callers }}
    - ports:
        - port: 7680
        {{- range $.Values.proxy.ports }}
        - port: {{ .port }}
        {{- end }}
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- with $policy.monitoring }}
    - ports: [{port: 7682}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
