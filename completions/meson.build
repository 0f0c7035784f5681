datadir = get_option('datadir')
install_data('pawl.bash', rename: 'pawl', install_dir: datadir / 'bash-completion' / 'completions')
install_data('_pawl', install_dir: datadir / 'zsh' / 'site-functions')
install_data('pawl.fish', install_dir: datadir / 'fish' / 'vendor_completions.d')
