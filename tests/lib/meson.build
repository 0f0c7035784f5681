# Helpers shared by the suites; what the lab uses too (servers, proxy, clock shim) is in lab/.
test_support = static_library('test_support', 'active_clock.c', 'certificates.c',
    dependencies: [base_dep, threads])
test_support_dep = declare_dependency(link_with: test_support,
    include_directories: include_directories('.'))
bench_runner = files('bench_runner.c')
with_server = executable('with-server', 'with-server.c', dependencies: server_dep)
