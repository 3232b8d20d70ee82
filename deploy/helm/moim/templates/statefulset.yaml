{{- include "moim.validate" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "moim.name" $ }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
spec:
  {{- if kindIs "invalid" .Values.replicas }}
  # There is no `replicas`, so that applying this again keeps the size. The first pod scales a new set up to --founders.
  {{- else }}
  replicas: {{ int .Values.replicas }}
  {{- end }}
  serviceName: {{ include "moim.name" $ }}
  # No founder is ready before all of them run. With this policy an update can delete a pod while another is down, so
  # a terminating server keeps serving until the others are ready.
  podManagementPolicy: Parallel
  # Lets a restarted server receive the writes that it missed before the next one restarts.
  minReadySeconds: 10
  selector:
    matchLabels: {app: {{ include "moim.name" $ }}}
  persistentVolumeClaimRetentionPolicy: {whenScaled: Retain, whenDeleted: Retain}
  template:
    metadata:
      labels:
        app: {{ include "moim.name" $ }}
        {{- include "moim.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "moim.name" $ }}
      {{- include "moim.pod" . | nindent 6 }}
      # The time that a server has to hand over its data when it is scaled away, or to wait for a server that is down.
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- if .Values.oneServerPerHost }}
      # Moim counts each pod as a machine, so two pods must never share a host.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: {{ include "moim.name" $ }}}
      {{- end }}
      {{- if .Values.zones.enabled }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ .Values.zones.label | quote }}
          whenUnsatisfiable: DoNotSchedule
          # A zone whose nodes are all tainted does not count as an empty one.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: {{ include "moim.name" $ }}}
      {{- end }}
      containers:
        - name: moim
          {{- include "moim.container" . | nindent 10 }}
          command:
            - moim
            - kubernetes
            - --pod=$(POD_NAME)
            - --founders={{ int .Values.founders }}
            - --remove-after={{ .Values.removeAfter }}
            {{- if .Values.zones.enabled }}
            - --zone-of=$(NODE_NAME)
            - --zone-label={{ .Values.zones.label }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            {{- if .Values.zones.enabled }}
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            {{- end }}
            - {name: MOIM_NODE_DATA_DIR, value: /data/moim}
            - {name: MOIM_NODE_LISTEN_REDIS, value: "{{ include "moim.listenHost" $ }}:6379"}
            - {name: MOIM_NODE_LISTEN_CLUSTER, value: "{{ include "moim.listenHost" $ }}:6479"}
            {{- if .Values.memcached.enabled }}
            - {name: MOIM_NODE_LISTEN_MEMCACHED, value: "{{ include "moim.listenHost" $ }}:11211"}
            {{- end }}
            - {name: MOIM_NODE_LISTEN_HTTP, value: "{{ include "moim.listenHost" $ }}:7379"}
            - {name: MOIM_NODE_LISTEN_PEER, value: "{{ include "moim.listenHost" $ }}:8379"}
            - {name: MOIM_NODE_PASSWORD_FILE, value: /secret/password}
            {{- if .Values.peerSecret }}
            - {name: MOIM_NODE_PEER_SECRET_FILE, value: /peer-secret/secret}
            {{- else }}
            # Without this Secret the variable is not set, and the password is the peer secret.
            - name: MOIM_NODE_PEER_SECRET_FILE
              valueFrom: {secretKeyRef: {name: {{ include "moim.generatedPeerSecret" . }}, key: file, optional: true}}
            {{- end }}
            {{- if .Values.peerSecretAlso }}
            - {name: MOIM_NODE_PEER_SECRET_ALSO_FILE, value: /peer-secret-also/secret}
            {{- end }}
            {{- if .Values.tls.secret }}
            - {name: MOIM_NODE_TLS, value: {{ .Values.tls.mode | quote }}}
            - {name: MOIM_NODE_TLS_CERT_FILE, value: /tls/tls.crt}
            - {name: MOIM_NODE_TLS_KEY_FILE, value: /tls/tls.key}
            - {name: MOIM_NODE_TLS_CA_FILE, value: {{ include "moim.caFile" . }}}
            - {name: MOIM_NODE_TLS_CLIENT_CERTS, value: {{ .Values.tls.clientCerts | quote }}}
            {{- end }}
            {{- if not (hasKey (.Values.settings.node | default dict) "disconnect_when_cut_off_ms") }}
            # A failed readiness probe stops only new connections, so a server that is cut off closes the open ones.
            - {name: MOIM_NODE_DISCONNECT_WHEN_CUT_OFF_MS, value: "3000"}
            {{- end }}
            {{- range $table, $settings := .Values.settings }}
            {{- range $key, $value := $settings }}
            {{- if kindIs "map" $value }}
            {{- fail (printf "settings.%s.%s must be a single value or a list, as in its environment variable" $table $key) }}
            {{- end }}
            {{- $text := ternary (join " " $value) (include "moim.text" $value) (kindIs "slice" $value) }}
            - {name: {{ printf "MOIM_%s_%s" $table $key | upper | quote }}, value: {{ $text | quote }}}
            {{- end }}
            {{- end }}
            - {name: MOIM_LOG, value: {{ .Values.logLevel | quote }}}
            # With these, `kubectl exec {{ include "moim.name" $ }}-0 -- moim status` works.
            {{- if .Values.tls.secret }}
            - {name: MOIM_ADDR, value: "$(POD_NAME).{{ include "moim.name" $ }}.$(POD_NAMESPACE).svc:7379"}
            {{- else }}
            {{- /* After a restart, DNS caches still have the pod's old address. Only TLS needs the name. */}}
            - {name: MOIM_ADDR, value: "127.0.0.1:7379"}
            {{- end }}
            {{- include "moim.clientVariables" . | nindent 12 }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: cluster, containerPort: 6479}
            {{- if .Values.memcached.enabled }}
            - {name: memcached, containerPort: 11211}
            {{- end }}
            - {name: http, containerPort: 7379}
            - {name: peer, containerPort: 8379}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          {{- if semverCompare ">=1.27.0-0" .Capabilities.KubeVersion.Version }}
          # A server reads its memory limit only when it starts.
          resizePolicy:
            - {resourceName: memory, restartPolicy: RestartContainer}
          {{- end }}
          # A server answers only after it has replayed its log or converted its data. This allows six hours for that.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 4320
          # This restarts a server that has halted, for example after a failed sync. It does not depend on other servers.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          # A rolling update stops at a server that cannot serve, for example because it has another password.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: peer-secret, mountPath: /peer-secret, readOnly: true}
            {{- if .Values.peerSecretAlso }}
            - {name: peer-secret-also, mountPath: /peer-secret-also, readOnly: true}
            {{- end }}
            {{- if .Values.tls.secret }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
            {{- if include "moim.hasCaBundle" . }}
            - {name: tls-ca, mountPath: /tls-ca, readOnly: true}
            {{- end }}
      volumes:
        {{- include "moim.passwordVolume" . | nindent 8 }}
        {{- with .Values.tls.secret }}
        - name: tls
          secret: {secretName: {{ . | quote }}}
        {{- end }}
        {{- if include "moim.hasCaBundle" . }}
        {{- include "moim.caVolume" . | nindent 8 }}
        {{- end }}
        - name: peer-secret
          {{- with .Values.peerSecret }}
          secret: {secretName: {{ . | quote }}}
          {{- else }}
          secret: {secretName: {{ include "moim.generatedPeerSecret" . }}, optional: true}
          {{- end }}
        {{- with .Values.peerSecretAlso }}
        - name: peer-secret-also
          secret: {secretName: {{ . | quote }}}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
