# SPDX-License-Identifier: Apache-2.0
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.qbd
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
  {{- if and .Values.snapshots.enabled (not (include "qbd-csi.snapshots" .)) }}
  annotations:
    csi.qbd/snapshots: >-
      They are off, because Helm has not found their API. If Kubernetes has it, add
      snapshot.storage.k8s.io/v1 to the value installedApis.
  {{- end }}
spec:
  # The attachment gives a volume to one node, and fences the previous node.
  attachRequired: true
  podInfoOnMount: false
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
{{- with .Values.storageClass }}
{{- if .create }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ quote .name }}
  labels: {{- include "qbd-csi.labels" $ | nindent 4 }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ quote .default }}
provisioner: csi.qbd
parameters:
  csi.storage.k8s.io/fstype: {{ .fsType }}
  {{- range $key, $value := .parameters }}
  {{- /* Helm reads numbers as floating point, and would print a million as 1e+06. */}}
  {{ $key }}: {{ kindIs "string" $value | ternary $value (int64 $value) | quote }}
  {{- end }}
  {{- with .encryptionSecret }}
  encrypted: "true"
  csi.storage.k8s.io/node-stage-secret-name: {{ quote . }}
  csi.storage.k8s.io/node-stage-secret-namespace: ${pvc.namespace}
  csi.storage.k8s.io/node-publish-secret-name: {{ quote . }}
  csi.storage.k8s.io/node-publish-secret-namespace: ${pvc.namespace}
  {{- end }}
mountOptions: {{ toJson .mountOptions }}
reclaimPolicy: {{ .reclaimPolicy }}
allowVolumeExpansion: true
# Every node reaches every volume, so a claim need not wait for its pod.
volumeBindingMode: Immediate
{{- end }}
{{- end }}
{{- if include "qbd-csi.snapshots" . }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ quote .Values.snapshots.className }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
  annotations:
    # Each driver has its own default.
    snapshot.storage.kubernetes.io/is-default-class: "true"
driver: csi.qbd
deletionPolicy: {{ .Values.snapshots.deletionPolicy }}
{{- if .Values.snapshots.groups }}
---
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshotClass
metadata:
  name: {{ quote .Values.snapshots.className }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
driver: csi.qbd
deletionPolicy: {{ .Values.snapshots.deletionPolicy }}
{{- end }}
{{- end }}
