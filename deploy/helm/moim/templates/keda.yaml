{{- if eq .Values.autoscaling.driver "keda" -}}
# Makes KEDA scale the StatefulSet to the number that `moim autoscale` recommends.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ include "moim.name" $ }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ include "moim.name" $ }}}
  pollingInterval: 15
  minReplicaCount: {{ int .Values.autoscaling.minReplicas }}
  maxReplicaCount: {{ int .Values.autoscaling.maxReplicas }}
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        {{- include "moim.scaleDown" . | nindent 8 }}
  triggers:
    - type: metrics-api
      metricType: AverageValue
      metadata:
        # KEDA runs in a namespace of its own, so this name must include the namespace of Moim.
        url: http://{{ include "moim.name" $ }}-autoscale.{{ .Release.Namespace }}.svc:9600/metrics
        format: prometheus
        valueLocation: moim_autoscale_nodes_recommended
        targetValue: "1"
{{- end }}
