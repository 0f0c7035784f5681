# Static checks, and a self-test of the project rules.
python = find_program('python3')
lint = files('lint.py')
test('lint', python, args: [lint, '--root', meson.project_source_root()], suite: 'lint',
    protocol: 'tap', timeout: 300)
test('lint-catches', python, args: [lint, '--self-test'], suite: 'lint', protocol: 'tap',
    timeout: 60)
test('luacheck', find_program('luacheck.sh'), suite: 'lint', protocol: 'tap', timeout: 300)
foreach tool : ['clang-format', 'shellcheck']
  test(tool, files('tools.sh'), args: tool, suite: 'lint', protocol: 'tap', timeout: 120)
endforeach
test('cycles', python, args: [files('cycles.py'), meson.project_build_root()], suite: 'lint',
    protocol: 'tap', depends: libpawl, timeout: 60)
