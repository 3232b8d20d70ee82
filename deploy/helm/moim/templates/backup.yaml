{{- define "moim.backupContainer" -}}
{{ include "moim.container" . }}
env:
  - name: POD_NAMESPACE
    valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
  - {name: MOIM_ADDR, value: "{{ include "moim.name" $ }}-client.$(POD_NAMESPACE).svc:7379"}
  {{- include "moim.clientVariables" . | nindent 2 }}
{{- with .Values.backup.envSecret }}
envFrom:
  - secretRef: {name: {{ . | quote }}}
{{- end }}
resources:
  {{- toYaml .Values.backup.resources | nindent 2 }}
volumeMounts:
  {{- include "moim.clientMounts" . | nindent 2 }}
  {{- if .Values.backup.fileSecret }}
  - {name: credentials, mountPath: /credentials, readOnly: true}
  {{- end }}
  {{- if .Values.backup.claim }}
  - {name: backups, mountPath: /backups}
  {{- end }}
{{- end }}

{{- if .Values.backup.place -}}
{{- $backup := .Values.backup -}}
{{- $name := printf "%s-backup" (include "moim.name" $ | trunc 45) -}}
{{- if not (or (contains "://" $backup.place) (and $backup.claim (regexMatch "^/backups(/|$)" $backup.place))) -}}
{{- fail "backup.place must be the URL of a bucket, or a directory in /backups together with backup.claim" -}}
{{- end -}}
{{- $credentials := ternary (list "--instance-credentials") list $backup.instanceCredentials -}}
{{- $create := concat (list "moim" "backup" "create" "--verify" "--save-incomplete" "--to" $backup.place) $credentials -}}
{{- with $backup.bytesPerSecond }}{{ $create = append $create (printf "--bytes-per-second=%s" (include "moim.text" .)) }}{{ end -}}
{{- $prune := concat (list "moim" "backup" "prune" "--from" $backup.place "--yes") $credentials -}}
{{- range $rule, $count := $backup.keep }}{{ $prune = append $prune (printf "--keep-%s=%d" $rule (int $count)) }}{{ end -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A backup that failed continues where it stopped.
      backoffLimit: 6
      template:
        metadata:
          labels:
            app: {{ $name }}
            {{- include "moim.labels" . | nindent 12 }}
            {{- range $key, $value := $backup.podLabels }}
            {{ $key }}: {{ include "moim.text" $value | quote }}
            {{- end }}
          {{- with $backup.podAnnotations }}
          annotations:
            {{- range $key, $value := . }}
            {{ $key }}: {{ include "moim.text" $value | quote }}
            {{- end }}
          {{- end }}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          {{- with $backup.serviceAccountName }}
          serviceAccountName: {{ . | quote }}
          {{- end }}
          {{- include "moim.pod" . | nindent 10 }}
          # Old backups are removed only after the new one has been read back without damage.
          initContainers:
            - name: create
              command: {{ toJson $create }}
              {{- include "moim.backupContainer" . | nindent 14 }}
          containers:
            - name: prune
              command: {{ toJson $prune }}
              {{- include "moim.backupContainer" . | nindent 14 }}
          volumes:
            {{- include "moim.clientVolumes" . | nindent 12 }}
            {{- with $backup.fileSecret }}
            - name: credentials
              secret: {secretName: {{ . | quote }}}
            {{- end }}
            {{- with $backup.claim }}
            - name: backups
              persistentVolumeClaim: {claimName: {{ . | quote }}}
            {{- end }}
{{- end }}
