apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.plexus
spec:
  attachRequired: true
  fsGroupPolicy: {{ quote .Values.fsGroupPolicy }}
{{- range $name, $class := .Values.storageClasses }}
{{- $secret := required (printf "storageClasses.%s.secret is required" $name) $class.secret }}
{{- $_ := required (printf "storageClasses.%s.parameters.address is required" $name) ($class.parameters).address }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ quote $name }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ $class.default | default false | quote }}
provisioner: csi.plexus
allowVolumeExpansion: true
reclaimPolicy: {{ $class.reclaimPolicy | default "Delete" }}
mountOptions: {{ $class.mountOptions | default list | toJson }}
parameters:
  {{- range $key, $value := $class.parameters }}
  {{ $key }}: {{ quote $value }}
  {{- end }}
  {{- range list "provisioner" "controller-publish" "controller-expand" }}
  csi.storage.k8s.io/{{ . }}-secret-name: {{ quote $secret }}
  csi.storage.k8s.io/{{ . }}-secret-namespace: {{ quote $.Release.Namespace }}
  {{- end }}
{{- if $.Values.snapshots }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ quote $name }}
  annotations:
    snapshot.storage.kubernetes.io/is-default-class: {{ $class.default | default false | quote }}
driver: csi.plexus
deletionPolicy: {{ $class.reclaimPolicy | default "Delete" }}
parameters:
  csi.storage.k8s.io/snapshotter-secret-name: {{ quote $secret }}
  csi.storage.k8s.io/snapshotter-secret-namespace: {{ quote $.Release.Namespace }}
{{- end }}
{{- end }}
