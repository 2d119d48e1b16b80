{{/* What the values say about the data that must survive a restart. Each result is "true" or empty. */}}

{{- define "spillgate.configWithoutComments" -}}
{{ regexReplaceAll `(?m)#[^"'\n]*$|^\s*#.*` (.Values.config | default "") "" }}
{{- end }}

{{- define "spillgate.namesDataDir" -}}
{{- $inConfig := regexMatch `\bdata_dir\s*=` (include "spillgate.configWithoutComments" .) }}
{{- if or $inConfig (contains `"SPILLGATE_DATA_DIR"` (toJson .Values.extraEnv)) }}true{{ end }}
{{- end }}

{{/* A limit is metered if it has a history, or a calendar window without `history = 0`. */}}
{{- define "spillgate.hasMeteredLimit" -}}
{{- range regexSplit `\[\[\s*limit\s*\]\]` (include "spillgate.configWithoutComments" . | lower) -1 }}
{{- $hasCalendar := regexMatch `calendar[-_ ]window|\brate\s*=\s*["'][^"']*[^a-z](mo|months?|quarters?|y|yr|years?)\s*["']` . }}
{{- if or (regexMatch `\bhistory\s*=\s*[1-9]` .) (and $hasCalendar (not (regexMatch `\bhistory\s*=\s*0` .))) }}true{{ end }}
{{- end }}
{{- end }}
