if get_option('tests') == 'all' and not get_option('cli')
  error('-Dtests=all needs -Dcli=true')
endif
if not load_modules
  error('-Dmodules=linked needs -Dtests=none')
endif

test_inc = source
cmocka = declare_dependency(dependencies: dependency('cmocka'), include_directories: test_inc)
add_test_setup('default', exe_wrapper: find_program('../tools/tap.sh'), is_default: true)
with_redis = 'redis' in get_option('backends')

# Build only the fuzz targets, so that other programs need not link with the fuzzer's runtime.
if get_option('fuzz')
  subdir('c/fuzz')
  subdir_done()
endif

subdir('c/unit')
if get_option('tests') == 'unit'
  subdir_done()
endif
subdir('harness')
subdir('c/lib')
subdir('c/contract')
if not portable # The simulation replaces the calls of the Linux layer.
  subdir('c/sim')
endif
subdir('c/fuzz')
if get_option('tests') == 'quick'
  subdir_done()
endif
subdir('c/dialogues')
subdir('c/system')
subdir('faults/run')
subdir('command')
subdir('package/examples')
subdir('faults/fencing')
