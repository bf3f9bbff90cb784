apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  selector: {{ include "plexus.labels" . }}
  # Console sessions and the state of NFS and SMB clients belong to one node.
  sessionAffinity: ClientIP
  ports:
    - {name: https, port: 443, targetPort: 8443}
    - {name: smb, port: 445, targetPort: 1445}
    - {name: nfs, port: 2049}
    - {name: cluster, port: 7440}
    - {name: s3, port: 9000}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-mounts
spec:
  selector: {{ include "plexus.labels" . }}
  # An owner waits 10 s for mounts to reclaim their locks, and its pod may be ready only later. A mount accepts only the
  # cluster's certificates, so a pod that has not joined gets no files. Without affinity, its next attempt reaches another.
  publishNotReadyAddresses: true
  ports: [{name: cluster, port: 7440}]
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
spec:
  selector: {{ include "plexus.labels" . }}
  clusterIP: None
  # The pods become ready only after they have found each other.
  publishNotReadyAddresses: true
  ports: [{name: cluster, port: 7440}]
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nfs
spec:
  # An NFS client can reclaim its locks only at the node that granted them, and affinity ends with a pod's address.
  selector: {statefulset.kubernetes.io/pod-name: {{ .Release.Name }}-0}
  ports: [{name: nfs, port: 2049}]
