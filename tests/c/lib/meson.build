# Helpers shared by the test suites. The servers, the proxy and the clock shim are in lab/harness.
test_support = static_library('test_support', 'active_clock.c', 'harness.c',
    dependencies: [base_dep, threads])
test_support_dep = declare_dependency(link_with: test_support,
    include_directories: include_directories('.'))
with_server = executable('with-server', 'with-server.c', dependencies: server_dep)
