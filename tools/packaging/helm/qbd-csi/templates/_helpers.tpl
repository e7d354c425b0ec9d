{{/*
SPDX-License-Identifier: Apache-2.0
A Kubernetes cluster has only one driver named csi.qbd, so no name depends on the release's name.
*/}}

{{- define "qbd-csi.labels" -}}
app.kubernetes.io/name: qbd-csi
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "qbd-csi.monitoringLabels" -}}
{{- $own := include "qbd-csi.labels" . | fromYaml }}
{{- merge $own (.Values.monitoring.labels | default dict) | toYaml }}
{{- end }}

{{/* The argument is a list of the chart's context and an API. `helm template` finds no APIs. */}}
{{- define "qbd-csi.hasApi" -}}
{{- $isListed := has (last .) ((first .).Values.installedApis | default list) }}
{{- if or $isListed ((first .).Capabilities.APIVersions.Has (last .)) }}true{{ end }}
{{- end }}

{{/* The argument is the component, such as controller or node. */}}
{{- define "qbd-csi.selector" -}}
app.kubernetes.io/name: qbd-csi
app.kubernetes.io/component: {{ . }}
{{- end }}

{{/* It is not empty if qbd itself runs in pods, and empty for an outside cluster. */}}
{{- define "qbd-csi.inPods" -}}
{{ if not .Values.managers }}true{{ end }}
{{- end }}

{{/* It is not empty if the chart adds snapshots, which needs their resource definitions. */}}
{{- define "qbd-csi.snapshots" -}}
{{- $hasApi := include "qbd-csi.hasApi" (list . "snapshot.storage.k8s.io/v1") }}
{{- if and .Values.snapshots.enabled $hasApi }}true{{ end }}
{{- end }}

{{/* It is not empty if the controller requires the keys of an outside cluster's managers. */}}
{{- define "qbd-csi.checksManagerKeys" -}}
{{- if kindIs "bool" .Values.checkManagerKeys }}
{{- if .Values.checkManagerKeys }}true{{ end }}
{{- else }}
{{- $old := lookup "apps/v1" "Deployment" .Release.Namespace "qbd-csi-controller" }}
{{- $volumes := dig "spec" "template" "spec" "volumes" list $old | toJson }}
{{- if or (not $old) (contains "manager-keys" $volumes) }}true{{ end }}
{{- end }}
{{- end }}

{{/* A kubelet may set most labels of its own node, but none with this prefix. */}}
{{- define "qbd-csi.storageLabel" -}}
node-restriction.kubernetes.io/qbd-storage
{{- end }}

{{- define "qbd-csi.storageNodeSelector" -}}
{{- $selector := dict "kubernetes.io/os" "linux" }}
{{- if .Values.storage.labeledNodesOnly }}
{{- $_ := set $selector (include "qbd-csi.storageLabel" .) "true" }}
{{- end }}
{{- merge $selector .Values.node.nodeSelector | toYaml }}
{{- end }}

{{/* node.affinity, with the further condition that the node lacks the label for storage. */}}
{{- define "qbd-csi.clientAffinity" -}}
{{- $key := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- $label := include "qbd-csi.storageLabel" . }}
{{- $unlabeled := dict "key" $label "operator" "NotIn" "values" (list "true") }}
{{- $affinity := deepCopy .Values.node.affinity }}
{{- $terms := dig "nodeAffinity" $key "nodeSelectorTerms" (list dict) $affinity }}
{{- range $terms }}
{{- $_ := set . "matchExpressions" (append (.matchExpressions | default list) $unlabeled) }}
{{- end }}
{{- $required := dict "nodeAffinity" (dict $key (dict "nodeSelectorTerms" $terms)) }}
{{- mergeOverwrite $affinity $required | toYaml }}
{{- end }}

{{/*
`helm upgrade --set image=...` resets all other values. That must neither replace an outside
cluster, nor give the client nodes the rights of storage nodes, nor make the nodes look wiped.
*/}}
{{- define "qbd-csi.refuseLostValues" -}}
{{- if .Release.IsUpgrade }}
{{- $advice := "Set %s again, or add --reset-then-reuse-values." }}
{{- $plugin := lookup "apps/v1" "DaemonSet" .Release.Namespace "qbd-csi-node" }}
{{- $templates := lookup "v1" "ConfigMap" .Release.Namespace "qbd-pod-templates" }}
{{- $storage := lookup "apps/v1" "DaemonSet" .Release.Namespace "qbd-storage" }}
{{- if and $plugin (not $templates) (not $storage) }}
{{- fail (print "This release uses an outside cluster. " (printf $advice "managers")) }}
{{- end }}
{{- $clients := lookup "apps/v1" "DaemonSet" .Release.Namespace "qbd-client" }}
{{- if and $clients (not .Values.storage.labeledNodesOnly) }}
{{- fail (print "This release has client nodes. " (printf $advice "storage.labeledNodesOnly")) }}
{{- end }}
{{- $old := dig "spec" "template" "spec" dict $storage }}
{{- $selector := include "qbd-csi.storageNodeSelector" . | fromYaml }}
{{- $hasLostKey := false }}
{{- range keys ($old.nodeSelector | default dict) }}
{{- $hasLostKey = or $hasLostKey (not (hasKey $selector .)) }}
{{- end }}
{{- if or $hasLostKey (and $old.affinity (not .Values.node.affinity)) }}
{{- fail (print "This release leaves nodes out. " (printf $advice "the selectors")) }}
{{- end }}
{{- $names := dict "data" "storage.directory" "qbd" "node.qbdDir" }}
{{- $paths := dict "data" .Values.storage.directory "qbd" .Values.node.qbdDir }}
{{- range dig "spec" "template" "spec" "volumes" list $storage }}
{{- if and (hasKey $paths .name) (ne (clean .hostPath.path) (clean (get $paths .name))) }}
{{- fail (print "This release uses " .hostPath.path ". " (printf $advice (get $names .name))) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The argument is a list of tolerations for a pod that must leave a dead node. */}}
{{- define "qbd-csi.requireKeys" -}}
{{- range . }}
{{- if not .key }}
{{- fail "A toleration without a key would keep its pod on a dead node. Name the key of a taint." }}
{{- end }}
{{- end }}
{{- end }}

{{- define "qbd-csi.image" -}}
{{ required "Set image to the name and the tag of the image of qbd." .Values.image | quote }}
{{- end }}

{{- define "qbd-csi.imagePullSecrets" -}}
imagePullSecrets:
  {{- range .Values.imagePullSecrets }}
  - name: {{ quote . }}
  {{- else }} []
  {{- end }}
{{- end }}

{{- define "qbd-csi.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/*
The part of a container that all sidecars share. It ends with `args`, so the caller can add more.
The timeout leaves the qbd managers time to elect a new leader.
*/}}
{{- define "qbd-csi.sidecar" -}}
{{ include "qbd-csi.unprivileged" . }}
resources: {{- toYaml .Values.sidecars.resources | nindent 2 }}
volumeMounts:
  - {name: socket, mountPath: /csi}
  - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
args:
  - --csi-address=/csi/csi.sock
  - --leader-election
  - --timeout=120s
{{- end }}
