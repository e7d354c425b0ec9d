# SPDX-License-Identifier: Apache-2.0
# Lets the Prometheus Operator scrape the managers, and gives it the alert rules.
{{- if dig "monitoring" "enabled" false .Values.AsMap }}
{{- if not (include "qbd-csi.inPods" .) }}
{{- fail "monitoring.enabled is for qbd in pods. An outside cluster has its own guide." }}
{{- end }}
# A guard has the address of its node, and says in a label whether that runs a manager.
apiVersion: v1
kind: Service
metadata:
  name: qbd-metrics
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "qbd-csi.labels" . | nindent 4 }}
    app.kubernetes.io/component: metrics
spec:
  clusterIP: None
  selector: {{- include "qbd-csi.selector" "guard" | nindent 4 }}
    csi.qbd/manager: "true"
  ports: [{name: https, port: 7400}]
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: qbd
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "qbd-csi.monitoringLabels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "qbd-csi.selector" "metrics" | nindent 6 }}
  endpoints:
    - port: https
      scheme: https
      interval: 30s
      # The label `namespace` of a volume must stay that of its claim.
      honorLabels: true
      # The pod of the leading manager writes this Secret, with a token that can only read.
      authorization:
        credentials: {name: qbd-metrics, key: token}
      tlsConfig:
        serverName: qbd-manager
        ca:
          secret: {name: qbd-metrics, key: ca-cert.pem}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: qbd
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "qbd-csi.monitoringLabels" . | nindent 4 }}
spec: {{- .Files.Get "files/alerts.yml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
