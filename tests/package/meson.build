# Tests the installed files, ./run, and the transcripts in the documentation.
bats = find_program('bats')
package_env = environment({'BUILD': meson.project_build_root(),
    'SOURCE': meson.project_source_root()})
if get_option('b_sanitize') != 'none'
  # A program that links a sanitized library needs the sanitizer's runtime too.
  package_env.set('CFLAGS', '-fsanitize=' + get_option('b_sanitize'))
endif
test('package', bats, args: ['--tap', files('package.bats')], suite: 'cli', protocol: 'tap',
    timeout: 120, env: package_env)
test('run', bats, args: ['--tap', files('run.bats')], suite: 'cli', protocol: 'tap', timeout: 900,
    env: package_env,
    priority: 3) # Starts early, because it builds the whole project.
test('toolchains', bats, args: ['--tap', files('toolchains.bats')], suite: 'cli', protocol: 'tap',
    timeout: 900, env: package_env, priority: 3)

package_env.prepend('PATH', meson.project_build_root() / 'cli')
if with_redis
  foreach page : ['README', 'docs/tutorial', 'docs/recipes', 'docs/migrating']
    test(page.to_lower().replace('docs/', 'page-'), with_server,
       args: ['redis', '--', 'python3', files('pages.py', '../..' / page + '.md')],
       suite: 'cli', protocol: 'tap', timeout: 300, depends: pawl, env: package_env)
  endforeach
  if 'redlock' in get_option('backends')
    test('page-redlock', with_server,
        args: ['redlock', '--', 'python3', files('pages.py', '../../docs/backends/redlock.md')],
       suite: 'cli', protocol: 'tap', timeout: 300, depends: [pawl, redlock_module],
       env: package_env)
  endif
endif
