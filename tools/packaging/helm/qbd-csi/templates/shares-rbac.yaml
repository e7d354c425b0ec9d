# SPDX-License-Identifier: Apache-2.0
# The controller's rights for the NFS servers of shares.yaml. It also uses the sidecars' rights for
# PersistentVolumes, VolumeAttachments and nodes.
{{- $namespace := include "qbd-csi.shareNamespace" . }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: qbd-csi-shares
  namespace: {{ $namespace }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [configmaps, persistentvolumeclaims, services]
    verbs: [create, patch, delete]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [create, patch, delete]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [create, patch, delete]
  # It replaces the pod of a server whose file system has failed, and annotates one whose list of
  # nodes has changed.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, patch, delete]
  # It keeps a random key here, from which it derives the secret of each node and share.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [qbd-key]
    verbs: [get, create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: qbd-csi-shares
  namespace: {{ $namespace }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: qbd-csi-shares}
subjects:
  - {kind: ServiceAccount, name: qbd-csi-controller, namespace: {{ .Release.Namespace | quote }}}
---
# With those rights alone, the controller could run any program as root on any node. This policy
# lets it run only the chart's server, and only on a volume of qbd.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: qbd-csi-shares
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: ["", apps]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: [persistentvolumes, persistentvolumeclaims, pods, services, statefulsets]
  matchConditions:
    - name: controller
      expression: >-
        request.userInfo.username ==
        "system:serviceaccount:{{ .Release.Namespace }}:qbd-csi-controller"
  variables:
    - {name: kind, expression: request.kind.kind}
    - {name: spec, expression: dyn(object).spec}
    - {name: pod, expression: variables.spec.template.spec}
    - {name: server, expression: "variables.pod.containers[0]"}
  validations:
    - message: The controller of qbd may create only PersistentVolumes of csi.qbd.
      expression: >-
        variables.kind != "PersistentVolume" || request.operation != "CREATE" ||
        (has(variables.spec.csi) && variables.spec.csi.driver == "csi.qbd")
    - message: The claim of an NFS server must name the server's own PersistentVolume.
      expression: >-
        variables.kind != "PersistentVolumeClaim" || request.operation != "CREATE" ||
        (object.metadata.name.startsWith("qbd-nfs-") && has(variables.spec.volumeName) &&
         variables.spec.volumeName == object.metadata.name)
    - message: The Service of an NFS server must have only an address inside the cluster.
      expression: >-
        variables.kind != "Service" ||
        (variables.spec.type == "ClusterIP" && !has(variables.spec.externalIPs))
    - message: The controller of qbd may change only the annotations of a pod.
      expression: >-
        variables.kind != "Pod" ||
        (request.operation == "UPDATE" && variables.spec == dyn(oldObject).spec &&
         object.metadata.?labels == oldObject.metadata.?labels)
    - message: The pod of an NFS server must have only its claim, and nothing of the node.
      expression: >-
        variables.kind != "StatefulSet" ||
        (!has(variables.spec.volumeClaimTemplates) &&
         variables.pod.volumes.all(v,
           has(v.persistentVolumeClaim) || has(v.emptyDir) || has(v.configMap)) &&
         variables.pod.automountServiceAccountToken == false &&
         !["hostNetwork", "hostPID", "hostIPC", "initContainers"].exists(k, k in variables.pod) &&
         size(variables.pod.containers) == 1)
    - message: The container of an NFS server must be the one of the installed chart.
      expression: |-
        variables.kind != "StatefulSet" ||
        (variables.server.image == {{ include "qbd-csi.image" . }} &&
         variables.server.command == {{ include "qbd-csi.shareCommand" . }} &&
         variables.server.all(k, k in [
           "name", "image", "imagePullPolicy", "command", "resources", "securityContext",
           "terminationMessagePath", "terminationMessagePolicy", "volumeMounts"]) &&
         variables.server.terminationMessagePath == "/dev/termination-log" &&
         variables.server.volumeMounts.all(m,
           m.mountPath in ["/tmp", "/tmp/export", "/run/share"]) &&
         variables.server.securityContext.allowPrivilegeEscalation == false &&
         variables.server.securityContext.readOnlyRootFilesystem == true &&
         variables.server.securityContext.capabilities.add ==
           {{ include "qbd-csi.shareCapabilities" . }})
---
# Every kubelet may create mirror pods with any labels. A Service would send requests to them, a
# PodDisruptionBudget would count them, and `kubectl exec daemonset/...` could choose them.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: qbd-csi-mirror-pods
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: [{{ .Release.Namespace | quote }}, {{ $namespace }}]
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
  validations:
    - message: A node must not create pods among those of qbd.
      expression: '!("system:nodes" in request.userInfo.groups)'
{{- range list "qbd-csi-shares" "qbd-csi-mirror-pods" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ . }}
  labels: {{- include "qbd-csi.labels" $ | nindent 4 }}
spec:
  policyName: {{ . }}
  validationActions: [Deny]
{{- end }}
