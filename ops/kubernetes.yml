# A program that runs in one of two pods. See docs/backends/kubernetes.md.
# Change the image and /serve, and then run: kubectl apply -n NAMESPACE -f kubernetes.yml
apiVersion: v1
kind: ServiceAccount
metadata: {name: pawl}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: pawl}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, list, create, update] # only semaphores and pawl ls need list
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: pawl}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: pawl}
subjects: [{kind: ServiceAccount, name: pawl}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: scheduler}
spec:
  replicas: 2
  selector: {matchLabels: {app: scheduler}}
  template:
    metadata: {labels: {app: scheduler}}
    spec:
      serviceAccountName: pawl
      containers:
      - name: scheduler
        image: example/scheduler:1
        # If /serve fails or the lock is lost, pawl exits, and the kubelet reports and restarts it.
        command: [pawl, run, -u, "kubernetes:", leader, --, /serve]
        # A waiting pod must count as ready, or a rolling update never ends. While there is a
        # leader, this probe passes in every pod that can read the Lease.
        readinessProbe:
          exec: {command: [pawl, who, -u, "kubernetes:", leader]}
          timeoutSeconds: 10
