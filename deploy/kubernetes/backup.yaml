# Generated from deploy/helm/moim by scripts/render-kubernetes. See docs/operations/kubernetes.md.
# Replace the image and the bucket, and put the bucket's keys into the Secret moim-backup.
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: moim-backup
  labels:
    app.kubernetes.io/name: moim
    app.kubernetes.io/instance: moim
spec:
  schedule: "15 2 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A backup that failed continues where it stopped.
      backoffLimit: 6
      template:
        metadata:
          labels:
            app: moim-backup
            app.kubernetes.io/name: moim
            app.kubernetes.io/instance: moim
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          dnsConfig:
            options:
              - {name: ndots, value: "5"}
          securityContext:
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            runAsGroup: 65532
            runAsNonRoot: true
            runAsUser: 65532
            seccompProfile:
              type: RuntimeDefault
          # Old backups are removed only after the new one has been read back without damage.
          initContainers:
            - name: create
              command: ["moim","backup","create","--verify","--save-incomplete","--to","s3://YOUR_BUCKET/moim","--bytes-per-second=50MB"]
              image: "moim:0.8.0"
              imagePullPolicy: IfNotPresent
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              env:
                - name: POD_NAMESPACE
                  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
                - {name: MOIM_ADDR, value: "moim-client.$(POD_NAMESPACE).svc:7379"}
                - {name: MOIM_PASSWORD_FILE, value: /secret/password}
              envFrom:
                - secretRef: {name: "moim-backup"}
              resources:
                limits:
                  memory: 512Mi
                requests:
                  cpu: 200m
                  memory: 128Mi
              volumeMounts:
                - {name: secret, mountPath: /secret, readOnly: true}
          containers:
            - name: prune
              command: ["moim","backup","prune","--from","s3://YOUR_BUCKET/moim","--yes","--keep-daily=7","--keep-last=3","--keep-weekly=4"]
              image: "moim:0.8.0"
              imagePullPolicy: IfNotPresent
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              env:
                - name: POD_NAMESPACE
                  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
                - {name: MOIM_ADDR, value: "moim-client.$(POD_NAMESPACE).svc:7379"}
                - {name: MOIM_PASSWORD_FILE, value: /secret/password}
              envFrom:
                - secretRef: {name: "moim-backup"}
              resources:
                limits:
                  memory: 512Mi
                requests:
                  cpu: 200m
                  memory: 128Mi
              volumeMounts:
                - {name: secret, mountPath: /secret, readOnly: true}
          volumes:
            - name: secret
              secret: {secretName: "moim"}
