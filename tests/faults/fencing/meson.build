# The native part of the Python binding, with which these tests run the code of docs/fencing.md.
python_headers = dependency('python3', required: false)
if python_headers.found()
  binding = meson.project_source_root() / 'bindings'
  shared_module('_native',
      run_command('sh', '-c', 'ls "$0"/python/native/*.c "$0"/common/*.c', binding, check: true)
          .stdout().strip().split('\n'),
      name_prefix: '', include_directories: '../../../bindings/common',
      override_options: ['warning_level=0', 'werror=false'], c_args: '-w',
      dependencies: [libpawl_dep, python_headers, dependency('libcrypto', required: false)])
endif
