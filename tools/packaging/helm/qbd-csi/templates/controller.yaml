# SPDX-License-Identifier: Apache-2.0
# The controller creates, deletes and assigns volumes through the API of the qbd managers. The
# sidecars watch Kubernetes and call it. The pod meets the Pod Security Standard "restricted".
{{- $inPods := include "qbd-csi.inPods" . }}
{{- /* It refuses the values that only qbd in pods can use. */}}
{{- $_ := include "qbd-csi.backupConfig" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: qbd-csi-controller
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
spec:
  # Each sidecar elects its own leader. With a second pod, calls for one volume could therefore run
  # in two controllers at once. Mounted volumes do not need the controller.
  replicas: 1
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  selector:
    matchLabels: {{- include "qbd-csi.selector" "controller" | nindent 6 }}
  template:
    metadata:
      labels: {{- include "qbd-csi.selector" "controller" | nindent 8 }}
      annotations:
        kubectl.kubernetes.io/default-container: qbd-csi
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: qbd-csi-controller
      # Each container mounts the token by itself. Only qbd-csi gets the login for qbd.
      automountServiceAccountToken: false
      priorityClassName: system-cluster-critical
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      {{- $selector := dict "kubernetes.io/os" "linux" }}
      {{- if $inPods }}
      # A kubelet can use the login and the rights of each pod on its node.
      {{- $selector = include "qbd-csi.storageNodeSelector" . | fromYaml }}
      affinity: {{- toYaml .Values.node.affinity | nindent 8 }}
      {{- end }}
      nodeSelector: {{- merge $selector .Values.controller.nodeSelector | toYaml | nindent 8 }}
      tolerations:
        # The controller fences a dead node, so it must not wait there for the usual five minutes.
        {{- range list "not-ready" "unreachable" }}
        - key: node.kubernetes.io/{{ . }}
          operator: Exists
          effect: NoExecute
          tolerationSeconds: 5
        {{- end }}
        {{- with .Values.controller.tolerations }}
        {{- if $.Values.podFailover.enabled }}{{ include "qbd-csi.requireKeys" . }}{{ end }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- include "qbd-csi.imagePullSecrets" . | nindent 6 }}
      containers:
        - name: qbd-csi
          image: {{ include "qbd-csi.image" . }}
          command: [qbd-csi]
          args:
            - controller
            - --endpoint=unix:///csi/csi.sock
            {{- with .Values.managers }}
            - {{ printf "--managers=%s" (join "," .) | quote }}
            {{- end }}
            - --credentials=/etc/qbd-csi
            {{- if .Values.podFailover.enabled }}
            - --pod-failover
            {{- end }}
            - --watch-claims
            - --share-templates=/etc/qbd-shares
          {{- include "qbd-csi.unprivileged" . | nindent 10 }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{- toYaml .Values.controller.resources | nindent 12 }}
          volumeMounts:
            - {name: shares, mountPath: /etc/qbd-shares, readOnly: true}
            - {name: socket, mountPath: /csi}
            - {name: credentials, mountPath: /etc/qbd-csi, readOnly: true}
            - name: token
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
        - name: provisioner
          image: {{ quote .Values.sidecars.provisioner }}
          {{- include "qbd-csi.sidecar" . | nindent 10 }}
            # The driver names each volume after its claim.
            - --extra-create-metadata
            - --default-fstype=ext4
        - name: attacher
          image: {{ quote .Values.sidecars.attacher }}
          {{- include "qbd-csi.sidecar" . | nindent 10 }}
            # A pod waits for its volume, so retry sooner than the default of five minutes.
            - --retry-interval-max=30s
        - name: resizer
          image: {{ quote .Values.sidecars.resizer }}
          {{- include "qbd-csi.sidecar" . | nindent 10 }}
            # A volume can grow while it is in use, so the resizer need not watch the pods.
            - --handle-volume-inuse-error=false
        {{- if include "qbd-csi.snapshots" . }}
        - name: snapshotter
          image: {{ quote .Values.sidecars.snapshotter }}
          {{- include "qbd-csi.sidecar" . | nindent 10 }}
            - --extra-create-metadata
            {{- if .Values.snapshots.groups }}
            - --feature-gates=CSIVolumeGroupSnapshot=true
            {{- end }}
        {{- end }}
        {{- if .Values.healthMonitor.enabled }}
        - name: health-monitor
          image: {{ quote .Values.sidecars.healthMonitor }}
          {{- include "qbd-csi.sidecar" . | nindent 10 }}
        {{- end }}
      volumes:
        - name: socket
          emptyDir: {medium: Memory}
        - name: shares
          configMap: {name: qbd-csi-shares}
        - name: credentials
          secret:
            defaultMode: 0440
            {{- if $inPods }}
            # The pod of the leading manager writes it, with the managers' addresses and keys.
            secretName: qbd-login
            {{- else }}
            secretName: {{ quote .Values.credentialsSecret }}
            # The pod does not start if a key is missing, and its events name the key.
            items:
              - {key: ca-cert.pem, path: ca-cert.pem}
              - {key: user, path: user}
              - {key: password, path: password}
              {{- if include "qbd-csi.checksManagerKeys" . }}
              - {key: manager-keys, path: manager-keys}
              {{- end }}
            {{- end }}
        - name: token
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap:
                  name: kube-root-ca.crt
                  items: [{key: ca.crt, path: ca.crt}]
              - downwardAPI:
                  items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]
