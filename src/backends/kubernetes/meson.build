# Locks on Kubernetes Leases.
kubernetes_deps = [blocking_dep, http2_dep, dependency('jansson')]
kubernetes_module = shared_module(
  'pawl-kubernetes',
  'api.c',
  'backend.c',
  'lease.c',
  'module.c',
  dependencies: kubernetes_deps,
  kwargs: module_options,
)
