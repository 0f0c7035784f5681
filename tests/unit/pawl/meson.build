# Fake modules for test_registry. The loader searches the pawl/ directory next to the executable.
foreach name, kind : {'fake': '1', 'old': '2', 'bare': '3'}
  shared_module('pawl-' + name, 'fake.c', name_prefix: '', c_args: '-DKIND=' + kind,
      dependencies: base_dep)
endforeach
import('fs').copyfile('meson.build', 'pawl-broken.so')
