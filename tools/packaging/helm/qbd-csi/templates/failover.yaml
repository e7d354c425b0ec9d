# SPDX-License-Identifier: Apache-2.0
# The rights with which the controller moves the pods of a dead node.
{{- if .Values.podFailover.enabled }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: qbd-csi-failover
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
rules:
  # It confirms that a node is unreachable, and finds the volumes of its pods.
  - apiGroups: [""]
    resources: [nodes, persistentvolumeclaims, persistentvolumes]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, delete]
  # These have the fencing tokens. A label on them records that a move has begun.
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments]
    verbs: [list, patch, delete]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: qbd-csi-failover
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: qbd-csi-failover}
subjects:
  - {kind: ServiceAccount, name: qbd-csi-controller, namespace: {{ .Release.Namespace | quote }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: qbd-csi-failover
  namespace: kube-node-lease
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
rules:
  # These are the heartbeats of the nodes.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: qbd-csi-failover
  namespace: kube-node-lease
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: qbd-csi-failover}
subjects:
  - {kind: ServiceAccount, name: qbd-csi-controller, namespace: {{ .Release.Namespace | quote }}}
{{- end }}
