# Builds and tests the programs in examples/.
example_programs = []
foreach name : ['payment', 'redlock', 'twice']
  example_programs += executable('example_' + name, '../../../examples/' + name + '.c',
      dependencies: libpawl_dep)
endforeach
if 'postgresql' in get_option('backends')
  example_programs += executable('example_libpq', '../../../examples/libpq.c',
      dependencies: [libpawl_dep, libpq])
endif
