{{/*
SPDX-License-Identifier: Apache-2.0
The values `backup` as a file for `qbd config apply`. It is empty without a target.
*/}}
{{- define "qbd-csi.backupConfig" -}}
{{- $b := .Values.backup | default dict }}
{{- if $b.target }}
{{- if not (include "qbd-csi.inPods" .) }}
{{- fail "backup.target is for qbd in pods. In an outside cluster, set default-schedule." }}
{{- end }}
{{- if and (hasPrefix "s3://" $b.target) (not $b.keySecret) (not $b.noEncryption) }}
{{- fail "A target in S3 needs backup.keySecret, or backup.noEncryption=true." }}
{{- end }}
{{- if and $b.keySecret $b.noEncryption }}
{{- fail "Set only one of backup.keySecret and backup.noEncryption." }}
{{- end }}
{{- if and (hasPrefix "/" $b.target) (not $b.nodeDirectory) }}
{{- fail "A target in /mnt/backups needs backup.nodeDirectory." }}
{{- end }}

{{- $shared := dict "target" $b.target }}
{{- if $b.keySecret }}
{{- $_ := set $shared "key_file" "/etc/qbd-backup/key" }}
{{- else if hasPrefix "s3://" $b.target }}
{{- $_ := set $shared "no_encryption" true }}
{{- end }}

{{- $templates := dict }}
{{- range $name, $schedule := merge (dict "backup" $b.schedule) $b.otherSchedules }}
{{- include "qbd-csi.checkZone" ($schedule.at | default "") }}
{{- $_ := set $templates $name (merge (deepCopy $shared) $schedule) }}
{{- end }}
{{- $settings := dict "default-schedule" "backup" }}
{{- dict "version" 1 "templates" $templates "settings" $settings | toJson }}
{{- end }}
{{- end }}

{{/*
Refuses the time of a schedule if its zone does not exist. The managers would refuse all backups.
dateInZone takes an unknown zone for UTC, and so it does with all zones if this system has none.
*/}}
{{- define "qbd-csi.checkZone" -}}
{{- $zone := splitList " " . | rest | join "" }}
{{- $hasZones := ne (dateInZone "MST" 0 "Europe/Berlin") "UTC" }}
{{- $isUtc := regexMatch "^((Etc/)?(UTC|UCT|Universal|Zulu))?$" $zone }}
{{- if and $hasZones (not $isUtc) (eq (dateInZone "MST" 0 $zone) "UTC") }}
{{- fail (printf "There is no time zone %s. Use a name such as Europe/Berlin." $zone) }}
{{- end }}
{{- end }}
