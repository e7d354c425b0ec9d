# SPDX-License-Identifier: Apache-2.0
# The rights of the pods that run qbd itself. A kubelet can use the service account of each pod on
# its node, so a client pod can read only what a client host needs.
{{- if include "qbd-csi.inPods" . }}
{{- range $kind := list "storage" "client" }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: qbd-{{ $kind }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "qbd-csi.labels" $ | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: qbd-{{ $kind }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "qbd-csi.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: qbd-{{ $kind }}}
subjects:
  - {kind: ServiceAccount, name: qbd-{{ $kind }}, namespace: {{ $.Release.Namespace | quote }}}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: qbd-client
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [qbd-cluster], verbs: [get]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [qbd-client-token], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: qbd-storage
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
rules:
  # The pods agree on their cluster here.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [qbd-cluster]
    verbs: [get, create, update, patch]
  # This ConfigMap becomes the owner of the objects that the pods create.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [qbd-pod-templates], verbs: [get]}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [qbd-login, qbd-metrics, qbd-storage-token, qbd-client-token]
    verbs: [get, create, patch]
  # The pods count the storage nodes, and each one keeps the guard of its node.
  - apiGroups: [apps]
    resources: [daemonsets]
    resourceNames: [qbd-storage, qbd-client]
    verbs: [get]
  - {apiGroups: [""], resources: [pods], verbs: [get, list, create, patch, delete]}
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    resourceNames: [qbd-guard]
    verbs: [get, create, patch]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    resourceNames: [qbd-hold]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: qbd-storage
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
rules:
  # A pod sees whether its node is cordoned, and whether its namespace is being deleted.
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
  - apiGroups: [""]
    resources: [namespaces]
    resourceNames: [{{ .Release.Namespace | quote }}]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: qbd-client
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
rules:
  # A new host takes its rack from the zone of its Node.
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
{{- range list "qbd-storage" "qbd-client" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ . }}
  labels: {{- include "qbd-csi.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ . }}}
subjects:
  - {kind: ServiceAccount, name: {{ . }}, namespace: {{ $.Release.Namespace | quote }}}
{{- end }}
{{- end }}
