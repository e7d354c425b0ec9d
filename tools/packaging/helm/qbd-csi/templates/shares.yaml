# SPDX-License-Identifier: Apache-2.0
# The NFS servers of ReadWriteMany claims (docs/internals/csi.md#shares).
{{- $namespace := include "qbd-csi.shareNamespace" . }}
# They have their own namespace, which has none of qbd's Secrets and service accounts.
apiVersion: v1
kind: Namespace
metadata:
  name: {{ $namespace }}
  labels:
    {{- include "qbd-csi.labels" . | nindent 4 }}
    # The standard "baseline" does not allow the capability DAC_READ_SEARCH.
    pod-security.kubernetes.io/enforce: privileged
  annotations:
    # The servers and their policies stay while the chart is installed again.
    helm.sh/resource-policy: keep
---
# A server whose own policy is missing admits nobody.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: qbd-deny
  namespace: {{ $namespace }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
{{- if .Capabilities.APIVersions.Has "cilium.io/v2/CiliumNetworkPolicy" }}
---
# Cilium does not match nodes by their addresses, so this admits all nodes.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata:
  name: qbd-nodes
  namespace: {{ $namespace }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  endpointSelector: {}
  ingress:
    - fromEntities: [host, remote-node]
{{- end }}
---
# The controller makes the objects of each server from these templates. It replaces ${ID} by the
# share's volume_id, and each other variable by a value in JSON.
apiVersion: v1
kind: ConfigMap
metadata:
  name: qbd-csi-shares
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
data:
  persistentvolumes: |
    apiVersion: v1
    kind: PersistentVolume
    {{- include "qbd-csi.shareMetadata" . | nindent 4 }}
    spec:
      accessModes: [ReadWriteOncePod]
      capacity:
        storage: ${SIZE}
      # The volume belongs to the user's PersistentVolume.
      persistentVolumeReclaimPolicy: Retain
      claimRef: {namespace: {{ $namespace }}, name: "qbd-${ID}"}
      mountOptions: ${MOUNT_OPTIONS}
      csi: ${SOURCE}
  persistentvolumeclaims: |
    apiVersion: v1
    kind: PersistentVolumeClaim
    {{- include "qbd-csi.shareMetadata" . | nindent 4 }}
    spec:
      accessModes: [ReadWriteOncePod]
      storageClassName: ""
      volumeName: qbd-${ID}
      # The claim gets the size of its volume.
      resources:
        requests: {storage: 1Mi}
  networkpolicies: |
    apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    {{- include "qbd-csi.shareMetadata" . | nindent 4 }}
    spec:
      podSelector:
        matchLabels: {csi.qbd/share: "${ID}"}
      policyTypes: [Ingress]
      ingress: ${RULES}
  configmaps: |
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: qbd-${ID}
      labels:
        csi.qbd/share: "${ID}"
        csi.qbd/access: ${ACCESS}
    data:
      nodes: ${NODES}
  services: |
    apiVersion: v1
    kind: Service
    {{- include "qbd-csi.shareMetadata" . | nindent 4 }}
    spec:
      clusterIP: ${ADDRESS}
      selector: {csi.qbd/share: "${ID}"}
      ports: [{name: nfs, port: 7449, protocol: TCP}]
      # A server keeps working while its kubelet cannot reach Kubernetes.
      publishNotReadyAddresses: true
  statefulsets: |
    apiVersion: apps/v1
    kind: StatefulSet
    {{- include "qbd-csi.shareMetadata" . | nindent 4 }}
    spec:
      replicas: 1
      # Otherwise, an upgrade would not replace a pod that cannot start.
      podManagementPolicy: Parallel
      selector:
        matchLabels: {csi.qbd/share: "${ID}"}
      template:
        metadata:
          labels: {csi.qbd/share: "${ID}"}
        spec:
          automountServiceAccountToken: false
          enableServiceLinks: false
          # At a graceful shutdown of its node, the server stops after the pods that write to it.
          priorityClassName: system-cluster-critical
          nodeSelector:
            {{- $selector := dict "kubernetes.io/os" "linux" }}
            {{- if include "qbd-csi.inPods" . }}
            {{- $selector = include "qbd-csi.storageNodeSelector" . | fromYaml }}
            {{- end }}
            {{- merge $selector .Values.shares.nodeSelector .Values.node.nodeSelector
              | toYaml | nindent 12 }}
          affinity: {{- toYaml .Values.node.affinity | nindent 12 }}
          {{- include "qbd-csi.requireKeys" .Values.shares.tolerations }}
          tolerations: {{- toYaml .Values.shares.tolerations | nindent 12 }}
          {{- include "qbd-csi.imagePullSecrets" . | nindent 10 }}
          containers:
            - name: nfs
              image: {{ include "qbd-csi.image" . }}
              command: {{ include "qbd-csi.shareCommand" . }}
              securityContext:
                runAsUser: 0
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
                  add: {{ include "qbd-csi.shareCapabilities" . }}
              terminationMessagePolicy: FallbackToLogsOnError
              resources: {{- toYaml .Values.shares.resources | nindent 16 }}
              volumeMounts:
                # nfs-ganesha turns locks off unless it can try one in /tmp. It also accepts file
                # handles of the file system above its export, so that one must be empty.
                - {name: tmp, mountPath: /tmp}
                - {name: export, mountPath: /tmp/export}
                - {name: nodes, mountPath: /run/share}
          volumes:
            - name: tmp
              emptyDir: {medium: Memory, sizeLimit: 1Mi}
            - name: export
              persistentVolumeClaim: {claimName: "qbd-${ID}"}
            - name: nodes
              configMap: {name: "qbd-${ID}"}
