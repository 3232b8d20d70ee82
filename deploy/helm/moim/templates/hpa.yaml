{{- if eq .Values.autoscaling.driver "hpa" -}}
# Scales the StatefulSet to the number that `moim autoscale` recommends. Prometheus must scrape the Service
# {{ include "moim.name" $ }}-autoscale, and an adapter must offer the metric as an external one (external.metrics.k8s.io).
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ include "moim.name" $ }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ include "moim.name" $ }}}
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
            matchLabels: {autoscaler: {{ include "moim.name" $ | quote }}}
        target: {type: AverageValue, averageValue: "1"}
{{- end }}
