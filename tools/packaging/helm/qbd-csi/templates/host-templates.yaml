# SPDX-License-Identifier: Apache-2.0
# The objects that the storage pods create. They replace each ${KEY}. This ConfigMap owns those
# objects, so Kubernetes deletes them with the chart.
{{- define "qbd-csi.owner" -}}
ownerReferences:
  - {apiVersion: v1, kind: ConfigMap, name: qbd-pod-templates, uid: "${OWNER}", controller: true}
{{- end }}
{{- if include "qbd-csi.inPods" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: qbd-pod-templates
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
data:
  {{- with include "qbd-csi.backupConfig" . }}
  # The pod of the leading manager applies it.
  config.json: {{ quote . }}
  {{- end }}
  cluster.yaml: |
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: qbd-cluster
      {{- include "qbd-csi.owner" . | nindent 6 }}

  secret.yaml: |
    apiVersion: v1
    kind: Secret
    metadata:
      name: "${NAME}"
      {{- include "qbd-csi.owner" . | nindent 6 }}
    stringData: ${ENTRIES}

  # These pods do nothing. They exist so that a drain has a pod whose eviction can be refused.
  {{- range $component := list "guard" "hold" }}
  {{ $component }}.yaml: |
    apiVersion: v1
    kind: Pod
    metadata:
      name: "${NAME}"
      labels: {{- include "qbd-csi.selector" $component | nindent 8 }}
      {{- include "qbd-csi.owner" $ | nindent 6 }}
    spec:
      nodeName: "${NODE}"
      automountServiceAccountToken: false
      enableServiceLinks: false
      hostNetwork: true
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 1
      tolerations: [{operator: Exists}]
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
      {{- include "qbd-csi.imagePullSecrets" $ | nindent 6 }}
      containers:
        - name: guard
          image: {{ include "qbd-csi.image" $ }}
          command: [sh, -c, "trap exit TERM; while :; do sleep 1d & wait; done"]
          {{- include "qbd-csi.unprivileged" $ | nindent 10 }}
          resources:
            requests: {cpu: 1m, memory: 4Mi}
  {{- end }}

  budget.yaml: |
    apiVersion: policy/v1
    kind: PodDisruptionBudget
    metadata:
      name: qbd-guard
      annotations:
        csi.qbd/reason: ${REASON}
      {{- include "qbd-csi.owner" . | nindent 6 }}
    spec:
      minAvailable: ${MIN_AVAILABLE}
      selector:
        matchLabels: {app.kubernetes.io/name: qbd-csi}
        matchExpressions:
          - {key: app.kubernetes.io/component, operator: In, values: [guard, storage]}
---
# No drain may evict the hold of a node that has the only replica of a volume.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: qbd-hold
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
spec:
  minAvailable: 2147483647
  selector:
    matchLabels: {{- include "qbd-csi.selector" "hold" | nindent 6 }}
{{- end }}
