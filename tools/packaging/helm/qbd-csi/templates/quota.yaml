# SPDX-License-Identifier: Apache-2.0
# GKE admits pods of the critical priority classes only in a namespace that has a quota for them.
{{- if include "qbd-csi.hasApi" (list . "networking.gke.io/v1") }}
{{- $namespaces := list (quote .Release.Namespace) (include "qbd-csi.shareNamespace" .) }}
{{- range $namespaces }}
---
apiVersion: v1
kind: ResourceQuota
metadata:
  name: qbd-critical-pods
  namespace: {{ . }}
  labels: {{- include "qbd-csi.labels" $ | nindent 4 }}
spec:
  hard: {pods: 1M}
  scopeSelector:
    matchExpressions:
      - scopeName: PriorityClass
        operator: In
        values: [system-node-critical, system-cluster-critical]
{{- end }}
{{- end }}
