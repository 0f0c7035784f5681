install_man('libpawl.3', 'pawl-url.7')

if with_cli
  install_man(
    'pawl-break.1',
    'pawl-demo.1',
    'pawl-doctor.1',
    'pawl-fence.1',
    'pawl-hold.1',
    'pawl-init.1',
    'pawl-ls.1',
    'pawl-release.1',
    'pawl-run.1',
    'pawl-token.1',
    'pawl-watch.1',
    'pawl-who.1',
    'pawl.1',
    'pawl-json.5',
    'pawl.conf.5',
  )
endif
