# Python and the servers have no sanitizer, or load its runtime first.
foreach name : ['shim', 'skew']
  set_variable(name + '_module', shared_module(name, name + '.c', name_prefix: '',
      include_directories: test_inc, dependencies: dl, override_options: 'b_sanitize=none'))
endforeach
