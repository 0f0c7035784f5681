# Rules of the house that no compiler knows, and the proof that each rule catches what it is for.
python = find_program('python3')
lint = files('lint.py')
test('lint', python, args: [lint, '--root', meson.project_source_root()], suite: 'lint',
    protocol: 'tap', timeout: 60)
test('lint-catches', python, args: [lint, '--self-test'], suite: 'lint', protocol: 'tap',
    timeout: 60)
test('luacheck', find_program('luacheck.sh'), suite: 'lint', protocol: 'tap', timeout: 300)
