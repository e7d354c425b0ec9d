# SPDX-License-Identifier: Apache-2.0
# The pods that run qbd itself, one on each node. docs/internals/pods.md explains them.
{{- if include "qbd-csi.inPods" . }}
{{- include "qbd-csi.refuseLostValues" . }}
{{- $backup := .Values.backup | default dict }}
{{- $hasClients := .Values.storage.labeledNodesOnly }}
{{- range $kind := $hasClients | ternary (list "storage" "client") (list "storage") }}
{{- $isStorage := eq $kind "storage" }}
{{- with $ }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: qbd-{{ $kind }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "qbd-csi.selector" $kind | nindent 6 }}
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  template:
    metadata:
      labels: {{- include "qbd-csi.selector" $kind | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: qbd-{{ $kind }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      priorityClassName: system-node-critical
      # A storage pod waits up to 10 minutes for its turn to stop, and 2 for a hung replica.
      terminationGracePeriodSeconds: 900
      {{- if $isStorage }}
      nodeSelector: {{- include "qbd-csi.storageNodeSelector" . | nindent 8 }}
      affinity: {{- toYaml .Values.node.affinity | nindent 8 }}
      {{- else }}
      nodeSelector:
        {{- $linux := dict "kubernetes.io/os" "linux" }}
        {{- merge $linux .Values.node.nodeSelector | toYaml | nindent 8 }}
      affinity: {{- include "qbd-csi.clientAffinity" . | nindent 8 }}
      {{- end }}
      tolerations: {{- toYaml .Values.node.tolerations | nindent 8 }}
      {{- include "qbd-csi.imagePullSecrets" . | nindent 6 }}
      # There is no liveness probe, because qbd cluster run restarts the daemons itself.
      containers:
        - name: qbd
          image: {{ include "qbd-csi.image" . }}
          command: [qbd, cluster, run]
          args:
            - --kubernetes
            - --ready-file=/run/pod/ready
            - --no-systemd
            - --user=qbd
            {{- if $isStorage }}
            - --address=$(QBD_NODE_ADDRESS)
            {{- with .Values.storage.capacity }}
            - --capacity={{ . }}
            {{- end }}
            {{- range .Values.storage.options }}
            - {{ quote . }}
            {{- end }}
            - /var/lib/qbd-data
            {{- end }}
          env:
            - {name: QBD_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: QBD_NODE_ADDRESS, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            - {name: QBD_POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: QBD_POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
          {{- if $isStorage }}
            # By default, a replica would size itself as if the node were a storage server.
            - {name: QBD_REPLICA_OPTIONS, value: "--memory {{ .Values.storage.replicaMemory }}"}
            - {name: QBD_NODE_DIRECTORY, value: {{ clean .Values.storage.directory | quote }}}
            {{- if .Values.storage.acceptReplaceableNodes }}
            - {name: QBD_ACCEPT_REPLACEABLE_NODES, value: "1"}
            {{- end }}
            {{- if dig "monitoring" "enabled" false .Values.AsMap }}
            - {name: QBD_MONITORING, value: "1"}
            {{- end }}
            {{- if $backup.caSecret }}
            - {name: AWS_CA_BUNDLE, value: /etc/qbd-backup/ca.crt}
            {{- end }}
            {{- with .Values.storage.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          # It has the credentials for backups to S3.
          envFrom:
            - secretRef:
                name: {{ $backup.credentialsSecret | default "qbd-backup" | quote }}
                optional: true
          {{- end }}
          securityContext:
            # The default seccomp profiles forbid io_uring. Only process 1 stays root.
            privileged: true
            runAsUser: 0
            readOnlyRootFilesystem: true
          readinessProbe:
            exec: {command: [test, -e, /run/pod/ready]}
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 1
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- $values := $isStorage | ternary .Values.storage .Values.node }}
            {{- toYaml $values.resources | nindent 12 }}
          volumeMounts:
            - {name: qbd, mountPath: /var/lib/qbd}
            # The node plugin reaches the front end through the sockets in this directory.
            - {name: sockets, mountPath: /run/qbd}
            - {name: scratch, mountPath: /run/pod}
            - {name: tmp, mountPath: /tmp}
            {{- if $isStorage }}
            # After a reboot, the node may mount the drive later than it starts this pod.
            - {name: data, mountPath: /var/lib/qbd-data, mountPropagation: HostToContainer}
            # The node's fstab says whether that drive is still missing. It may not exist.
            - {name: node-etc, mountPath: /run/node-etc, readOnly: true}
            - {name: backup-secrets, mountPath: /etc/qbd-backup, readOnly: true}
            {{- if $backup.nodeDirectory }}
            - {name: backups, mountPath: /mnt/backups, mountPropagation: HostToContainer}
            {{- end }}
            - {name: templates, mountPath: /etc/qbd-pod, readOnly: true}
            {{- end }}
      volumes:
        - name: qbd
          hostPath: {path: {{ quote .Values.node.qbdDir }}, type: DirectoryOrCreate}
        - name: sockets
          hostPath: {path: /run/qbd, type: DirectoryOrCreate}
        - name: scratch
          emptyDir: {medium: Memory}
        - name: tmp
          emptyDir: {}
        {{- if $isStorage }}
        - name: data
          hostPath: {path: {{ quote .Values.storage.directory }}, type: DirectoryOrCreate}
        - name: node-etc
          hostPath: {path: /etc, type: Directory}
        # Volumes must work without backups, so no pod waits for these Secrets or for a share.
        - name: backup-secrets
          projected:
            sources:
              {{- range $entry, $name := dict "key" $backup.keySecret "ca.crt" $backup.caSecret }}
              {{- if $name }}
              - secret:
                  name: {{ quote $name }}
                  optional: true
                  items: [{key: {{ $entry }}, path: {{ $entry }}}]
              {{- end }}
              {{- end }}
        {{- with $backup.nodeDirectory }}
        - name: backups
          hostPath: {path: {{ quote . }}, type: DirectoryOrCreate}
        {{- end }}
        - name: templates
          configMap: {name: qbd-pod-templates}
        {{- end }}
{{- end }}
{{- end }}
{{- end }}
