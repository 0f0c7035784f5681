# Helpers shared by the C tests. The servers, the proxy and the clock shim are in tests/harness.
test_support = static_library('test_support', 'active_clock.c', 'harness.c',
    dependencies: [base_dep, threads])
test_support_dep = declare_dependency(link_with: test_support,
    include_directories: include_directories('.'))
