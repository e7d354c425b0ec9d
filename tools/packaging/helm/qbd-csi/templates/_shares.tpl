{{/*
SPDX-License-Identifier: Apache-2.0
A share is a ReadWriteMany claim of a file system (docs/internals/csi.md#shares).
*/}}

{{/* The controller derives the same name from its own namespace. */}}
{{- define "qbd-csi.shareNamespace" -}}
{{ printf "%s-nfs" .Release.Namespace | quote }}
{{- end }}

{{- define "qbd-csi.shareCommand" -}}
{{ list "bash" "-c" (.Files.Get "files/nfs-server.sh") | toJson }}
{{- end }}

{{/*
The server acts as the user of each request, who may be root. It opens files by their handles, which
needs DAC_READ_SEARCH. files/nfs-server.sh needs MKNOD.
*/}}
{{- define "qbd-csi.shareCapabilities" -}}
["CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "MKNOD", "SETGID", "SETUID"]
{{- end }}

{{- define "qbd-csi.shareMetadata" -}}
metadata:
  name: qbd-${ID}
  labels: {csi.qbd/share: "${ID}"}
{{- end }}
