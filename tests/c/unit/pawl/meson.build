# Fake modules for test_registry. The loader searches the pawl/ directory next to the executable.
foreach name : ['fake', 'old', 'bare']
  shared_module('pawl-' + name, 'fake.c', name_prefix: '', dependencies: base_dep)
endforeach
import('fs').copyfile('meson.build', 'pawl-broken.so')
