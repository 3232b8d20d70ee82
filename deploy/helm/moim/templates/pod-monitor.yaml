{{- if .Values.podMonitor.enabled -}}
{{- $user := required "podMonitor.userSecret must name a Secret with the keys username and password" .Values.podMonitor.userSecret -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "moim.name" $ }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {app: {{ include "moim.name" $ }}}
  podMetricsEndpoints:
    - port: http
      basicAuth:
        username: {name: {{ $user | quote }}, key: username}
        password: {name: {{ $user | quote }}, key: password}
      {{- with .Values.tls.secret }}
      scheme: https
      tlsConfig:
        serverName: {{ include "moim.name" $ }}-client.{{ $.Release.Namespace }}.svc
        ca:
          {{- if include "moim.hasCaBundle" $ }}
          {{- $ca := $.Values.tls.ca }}
          {{ if $ca.configMap }}configMap{{ else }}secret{{ end }}: {name: {{ or $ca.configMap $ca.secret | quote }}, key: {{ $ca.key | default "ca.crt" | quote }}}
          {{- else }}
          secret: {name: {{ . | quote }}, key: ca.crt}
          {{- end }}
        {{- if eq $.Values.tls.clientCerts "required" }}
        cert:
          secret: {name: {{ . | quote }}, key: tls.crt}
        keySecret: {name: {{ . | quote }}, key: tls.key}
        {{- end }}
      {{- end }}
      # The alerts expect one job for each cluster, with a name that begins with "moim".
      relabelings:
        - {targetLabel: job, replacement: "moim/{{ .Release.Namespace }}/{{ include "moim.name" $ }}"}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
