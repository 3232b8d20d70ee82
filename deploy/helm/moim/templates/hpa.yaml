{{- if eq .Values.autoscaling.driver "hpa" -}}
# Scales the StatefulSet to the number that `moim autoscale` recommends. Prometheus must scrape the Service
# {{ .Release.Name }}-autoscale, and an adapter must offer the metric as an external one (external.metrics.k8s.io).
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ .Release.Name }}}
  minReplicas: {{ int .Values.autoscaling.minReplicas }}
  maxReplicas: {{ int .Values.autoscaling.maxReplicas }}
  behavior:
    {{- include "moim.scaleDown" . | nindent 4 }}
  metrics:
    - type: External
      external:
        metric:
          name: moim_autoscale_nodes_recommended
          # Kubernetes adds up all series that match, so this excludes other releases.
          selector:
            matchLabels: {autoscaler: {{ .Release.Name | quote }}}
        target: {type: AverageValue, averageValue: "1"}
{{- end }}
