# SPDX-License-Identifier: Apache-2.0
# The node plugin attaches and mounts volumes. It registers itself with kubelet, and never calls the
# API of Kubernetes. Devices and mounts belong to the host, so they outlive this pod.
{{- $kubelet := .Values.node.kubeletDir }}
{{- $inPods := include "qbd-csi.inPods" . }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: qbd-csi-node
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "qbd-csi.selector" "node" | nindent 6 }}
  updateStrategy:
    type: RollingUpdate
    # Two plugins on one node would compete for its devices.
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  template:
    metadata:
      labels: {{- include "qbd-csi.selector" "node" | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      # The plugin reaches the managers as its host does, even before the pod network works. It
      # listens on no port.
      hostNetwork: true
      priorityClassName: system-node-critical
      # The plugin stops at once unless a call waits for a volume. If it were killed then, the
      # container could not end, and no device of this node would reconnect.
      terminationGracePeriodSeconds: 3600
      nodeSelector:
        {{- $linux := dict "kubernetes.io/os" "linux" }}
        {{- merge $linux .Values.node.nodeSelector | toYaml | nindent 8 }}
      affinity: {{- toYaml .Values.node.affinity | nindent 8 }}
      tolerations: {{- toYaml .Values.node.tolerations | nindent 8 }}
      {{- include "qbd-csi.imagePullSecrets" . | nindent 6 }}
      {{- if $inPods }}
      initContainers:
        - name: prepare
          image: {{ include "qbd-csi.image" . }}
          command: [sh, -c]
          args:
            - |
              [ -e /sys/module/nbd ] || modprobe nbd ||
                echo "No pod on this node can use a claim until the kernel has the nbd driver."
              echo "Waiting until qbd's pod on this node has joined the cluster."
              trap 'exit 1' TERM
              cd /var/lib/qbd
              identity="\"kubernetes_node\": \"$QBD_NODE\""
              until grep -qsF "$identity" host.json && [ -e nodes/*-frontend ]; do sleep 1; done
          env:
            - {name: QBD_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          securityContext:
            # It loads a kernel module.
            privileged: true
            runAsUser: 0
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: modules, mountPath: /lib/modules, readOnly: true}
            - {name: qbd, mountPath: /var/lib/qbd, readOnly: true}
      {{- end }}
      # There is no liveness probe, because a restart cannot end an outage of the storage.
      containers:
        - name: qbd-csi
          image: {{ include "qbd-csi.image" . }}
          command: [qbd-csi]
          args:
            - node
            - --endpoint=unix://{{ $kubelet }}/plugins/csi.qbd/csi.sock
            - --registration-socket={{ $kubelet }}/plugins_registry/csi.qbd-reg.sock
            - --root=/var/lib/qbd
            - --max-volumes={{ int .Values.node.maxVolumes }}
          securityContext:
            # Kubernetes allows Bidirectional mounts only in a privileged container. The plugin also
            # configures the nbd driver, opens its devices, and mounts and grows file systems.
            privileged: true
            runAsUser: 0
            readOnlyRootFilesystem: true
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{- toYaml .Values.node.resources | nindent 12 }}
          volumeMounts:
            # The plugin creates its sockets and the pods' mounts here. kubelet sends the host's
            # paths, and must see the mounts.
            - name: kubelet
              mountPath: {{ quote $kubelet }}
              mountPropagation: Bidirectional
            # The kernel creates nbd devices on demand, and only the host's /dev shows them.
            - {name: dev, mountPath: /dev}
            # The plugin reads the host's certificate and address book, which the host renews. The
            # records of the attachments are there too.
            - {name: qbd, mountPath: /var/lib/qbd}
            # qbd attach and cryptsetup keep their locks here.
            - {name: run, mountPath: /run}
            # The host's front end has a socket here for each attached volume.
            - {name: sockets, mountPath: /run/qbd}
      volumes:
        - name: kubelet
          hostPath: {path: {{ quote $kubelet }}, type: Directory}
        - name: dev
          hostPath: {path: /dev, type: Directory}
        - name: qbd
          hostPath:
            path: {{ quote .Values.node.qbdDir }}
            type: {{ if $inPods }}DirectoryOrCreate{{ else }}Directory{{ end }}
        {{- if $inPods }}
        - name: modules
          hostPath: {path: /lib/modules}
        {{- end }}
        - name: run
          emptyDir: {medium: Memory}
        - name: sockets
          hostPath: {path: /run/qbd, type: DirectoryOrCreate}
