# SPDX-License-Identifier: Apache-2.0
# Root on a storage node has the token of its storage pod. With the rights of host-rbac.yaml alone,
# it could run any program on any node, or get the token of any account in the namespace.
{{- if include "qbd-csi.inPods" . }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: qbd-storage
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE, DELETE]
        resources: [pods, secrets]
  matchConditions:
    - name: storage
      expression: >-
        request.userInfo.username == "system:serviceaccount:{{ .Release.Namespace }}:qbd-storage"
  variables:
    - {name: isPod, expression: request.kind.kind == "Pod"}
    - {name: writesPod, expression: variables.isPod && request.operation != "DELETE"}
    # The object before the request, or else the new one.
    - {name: subject, expression: "dyn(oldObject != null ? oldObject : object)"}
    - {name: spec, expression: dyn(object).spec}
    - {name: container, expression: "variables.spec.containers[0]"}
    - name: component
      expression: >-
        variables.subject.metadata.?labels[?"app.kubernetes.io/component"].orValue("")
  validations:
    - message: A storage pod of qbd may write only plain Secrets.
      expression: variables.isPod || object == null || dyn(object).type == "Opaque"
    - message: A storage pod of qbd may change only the pods of its own node.
      expression: >-
        !variables.isPod || variables.subject.spec.?nodeName.orValue("") in
        request.userInfo.?extra[?"authentication.kubernetes.io/node-name"].orValue([])
    - message: A storage pod of qbd may change only its guard and its hold, or delete itself.
      expression: >-
        !variables.isPod || variables.component in ["guard", "hold"] ||
        (variables.component == "storage" && request.operation == "DELETE")
    - message: A guard must stay a guard.
      expression: >-
        !variables.writesPod ||
        (object.metadata.name.startsWith("qbd-" + variables.component + "-") &&
         object.metadata.labels["app.kubernetes.io/component"] == variables.component)
    - message: A guard must have no account, no volume, no Secret and no privilege.
      expression: >-
        !variables.writesPod ||
        (variables.spec.?serviceAccountName.orValue("default") == "default" &&
         variables.spec.?automountServiceAccountToken.orValue(true) == false &&
         !["volumes", "initContainers", "hostPID", "hostIPC", "resourceClaims"]
           .exists(k, k in variables.spec) &&
         size(variables.spec.containers) == 1 &&
         !("envFrom" in variables.container) &&
         variables.container.?env.orValue([]).all(e, !("valueFrom" in e)) &&
         variables.spec.securityContext.runAsNonRoot == true &&
         variables.container.securityContext.allowPrivilegeEscalation == false)
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: qbd-storage
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
spec:
  policyName: qbd-storage
  validationActions: [Deny]
{{- end }}
