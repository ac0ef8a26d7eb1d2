{{- if (.Values.alerts).urlSecret }}
{{- $client := list . .Values.alerts.tokenSecret }}
{{- if and .Values.tokens.administratorSecret (not .Values.alerts.tokenSecret) }}
{{- fail "alerts.tokenSecret is missing: the cluster requires tokens" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "tollgate.name" . }}-alerts
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tollgate.labelsOf" (list . "tollgate.alerts.selector" dict) | nindent 4 }}
spec:
  # Two pods would send each message twice.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "tollgate.alerts.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "tollgate.podLabels" (list . "tollgate.alerts.selector" .Values.jobs.podLabels) | nindent 8 }}
      {{- with .Values.jobs.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- $placement := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
      {{- include "tollgate.podSpec" (list . "tollgate.alerts.selector" $placement) | nindent 6 }}
      containers:
        - name: tollgate
          {{- include "tollgate.container" (list . .Values.jobs.resources) | nindent 10 }}
          args: [alerts, --alert-url-file=/alerts/url]
          env:
            {{- include "tollgate.client.env" $client | nindent 12 }}
            {{- with .Values.alerts.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          volumeMounts:
            - {name: alerts, mountPath: /alerts, readOnly: true}
            {{- include "tollgate.client.volumeMounts" $client | indent 12 }}
      volumes:
        - name: alerts
          secret:
            secretName: {{ quote .Values.alerts.urlSecret }}
            defaultMode: 288 # 0440
        {{- include "tollgate.client.volumes" $client | indent 8 }}
{{- end }}
