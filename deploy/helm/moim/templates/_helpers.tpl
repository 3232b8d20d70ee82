{{/* The name of the StatefulSet, with which the names of the other objects begin. */}}
{{- define "moim.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{- define "moim.listenHost" -}}
{{ if eq (.Values.listenAddress | default "") "::" }}[::]{{ else }}0.0.0.0{{ end }}
{{- end }}

{{/* Labels of an object. Selectors use only `app`, and Kubernetes does not let them change. */}}
{{- define "moim.labels" -}}
app.kubernetes.io/name: moim
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* A value as text. Helm would print large whole numbers with an exponent. */}}
{{- define "moim.text" -}}
{{- if and (kindIs "float64" .) (eq (floor .) .) }}{{ int64 . }}{{ else }}{{ . }}{{ end -}}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "moim.pod" -}}
enableServiceLinks: false
{{- /* musl does not try the search list for a name with at least ndots dots, such as POD.SERVICE.NAMESPACE.svc. */}}
dnsConfig:
  options:
    - {name: ndots, value: "5"}
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
{{- end }}

{{- define "moim.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (include "moim.text" (.Values.image.tag | default .Chart.AppVersion)) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "moim.generatedPeerSecret" -}}
{{ include "moim.name" $ }}-generated-peer-secret
{{- end }}

{{/* Not empty if the trusted authorities are in an object of their own. */}}
{{- define "moim.hasCaBundle" -}}
{{- with .Values.tls.ca }}{{ or .configMap .secret "" }}{{ end -}}
{{- end }}

{{- define "moim.caFile" -}}
{{ if include "moim.hasCaBundle" . }}/tls-ca{{ else }}/tls{{ end }}/ca.crt
{{- end }}

{{- define "moim.caVolume" -}}
{{- $ca := .Values.tls.ca -}}
{{- $items := printf "[{key: %s, path: ca.crt}]" ($ca.key | default "ca.crt" | quote) -}}
- name: tls-ca
  {{- if $ca.configMap }}
  configMap: {name: {{ $ca.configMap | quote }}, items: {{ $items }}}
  {{- else }}
  secret: {secretName: {{ $ca.secret | quote }}, items: {{ $items }}}
  {{- end }}
{{- end }}

{{/* Not empty if a pod that only runs the `moim` command needs a file of tls.secret. */}}
{{- define "moim.clientUsesTlsSecret" -}}
{{- if or (eq .Values.tls.clientCerts "required") (not (include "moim.hasCaBundle" .)) }}{{ .Values.tls.secret }}{{ end -}}
{{- end }}

{{/* The variables with which the `moim` command logs in. */}}
{{- define "moim.clientVariables" -}}
- {name: MOIM_PASSWORD_FILE, value: /secret/password}
{{- if .Values.tls.secret }}
- {name: MOIM_TLS_CA, value: {{ include "moim.caFile" . }}}
{{- if eq .Values.tls.clientCerts "required" }}
- {name: MOIM_TLS_CERT, value: /tls/tls.crt}
- {name: MOIM_TLS_KEY, value: /tls/tls.key}
{{- end }}
{{- end }}
{{- end }}

{{/* The mounts for moim.clientVolumes. */}}
{{- define "moim.clientMounts" -}}
- {name: secret, mountPath: /secret, readOnly: true}
{{- if include "moim.clientUsesTlsSecret" . }}
- {name: tls, mountPath: /tls, readOnly: true}
{{- end }}
{{- if include "moim.hasCaBundle" . }}
- {name: tls-ca, mountPath: /tls-ca, readOnly: true}
{{- end }}
{{- end }}

{{- define "moim.passwordVolume" -}}
- name: secret
  secret: {secretName: {{ .Values.passwordSecret | default (include "moim.name" $) | quote }}}
{{- end }}

{{/* The volumes of a pod that runs the `moim` command. It gets the TLS key only if it needs it. */}}
{{- define "moim.clientVolumes" -}}
{{ include "moim.passwordVolume" . }}
{{- if include "moim.hasCaBundle" . }}
{{ include "moim.caVolume" . }}
{{- end }}
{{- with include "moim.clientUsesTlsSecret" . }}
- name: tls
  secret:
    secretName: {{ . | quote }}
    {{- if ne $.Values.tls.clientCerts "required" }}
    items: [{key: ca.crt, path: ca.crt}]
    {{- end }}
{{- end }}
{{- end }}

{{/* An autoscaler removes one server at a time. */}}
{{- define "moim.scaleDown" -}}
scaleDown:
  policies:
    - {type: Pods, value: 1, periodSeconds: 60}
{{- end }}

{{/* Rejects values that contradict each other. */}}
{{- define "moim.validate" -}}
{{- $founders := int .Values.founders }}
{{- $autoscaling := .Values.autoscaling }}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,48}[a-z0-9])?$" (include "moim.name" $)) }}
{{- fail "the name of the release, or fullnameOverride, becomes a host name: use at most 50 lower-case letters, digits and hyphens, and begin with a letter" }}
{{- end }}
{{- if not (kindIs "invalid" .Values.replicas) }}
{{- if ne $autoscaling.driver "none" }}
{{- fail "set either replicas or autoscaling.driver: every upgrade would undo the autoscaler's work" }}
{{- end }}
{{- if and (gt (int .Values.replicas) 0) (lt (int .Values.replicas) $founders) }}
{{- fail "replicas must be 0 or at least founders; for a new cluster with fewer servers, lower founders too" }}
{{- end }}
{{- end }}
{{- if ne $autoscaling.driver "none" }}
{{- if or (lt (int $autoscaling.minReplicas) $founders) (lt (int $autoscaling.maxReplicas) (int $autoscaling.minReplicas)) }}
{{- fail "autoscaling.minReplicas must be at least founders, and at most autoscaling.maxReplicas" }}
{{- end }}
{{- end }}
{{- if include "moim.hasCaBundle" . }}
{{- if or (not .Values.tls.secret) (and .Values.tls.ca.configMap .Values.tls.ca.secret) }}
{{- fail "tls.ca needs tls.secret, and only one of tls.ca.configMap and tls.ca.secret" }}
{{- end }}
{{- end }}
{{- if and .Values.peerSecretAlso (hasKey (.Values.settings.node | default dict) "peer_secret_also_file") }}
{{- fail "set either peerSecretAlso or settings.node.peer_secret_also_file" }}
{{- end }}
{{- range list "data_dir" "found" "join" "advertise_client" "advertise_peer" "listen_redis" "listen_cluster" "listen_memcached" "listen_http" "listen_peer" "password" "password_file" "peer_secret_file" "tls" "tls_cert_file" "tls_key_file" "tls_ca_file" "tls_client_certs" }}
{{- if hasKey ($.Values.settings.node | default dict) . }}
{{- fail (printf "settings.node.%s cannot be set, because the chart sets it; see values.yaml" .) }}
{{- end }}
{{- end }}
{{- end }}
