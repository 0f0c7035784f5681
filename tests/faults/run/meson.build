# Jobs for the tests of pawl run. ThreadSanitizer would defer their signals.
foreach name : ['editor', 'worker']
  executable(name, name + '.c', override_options: 'b_sanitize=none')
endforeach
