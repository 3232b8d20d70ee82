{{- /*
The random peer secret of a new cluster. A server with another secret cannot reach the others, so this template never
gives a secret to a cluster that exists, and never replaces one:

- It is a hook, which upgrades, rollbacks and `helm uninstall` leave alone.
- It is rendered only if Kubernetes confirms that neither the Secret nor the servers exist. `helm template` cannot ask:
  its lookups return nothing at all, whereas Kubernetes returns an empty list.

The pods use the Secret if it exists, so their template does not depend on any lookup.
*/ -}}
{{- if and .Release.IsInstall (not .Values.peerSecret) -}}
{{- $name := include "moim.generatedPeerSecret" . -}}
{{- $namespace := .Release.Namespace -}}
{{- $canAsk := lookup "apps/v1" "StatefulSet" $namespace "" -}}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace (include "moim.name" $) -}}
{{- $pod := lookup "v1" "Pod" $namespace (printf "%s-0" (include "moim.name" $)) -}}
{{- if and $canAsk (not (or $set $pod (lookup "v1" "Secret" $namespace $name))) -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install
immutable: true
stringData:
  secret: {{ randAlphaNum 43 | quote }}
  file: /peer-secret/secret
{{- end }}
{{- end }}
