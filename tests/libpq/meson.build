# Connecting to PostgreSQL with the system's libpq, and with newer versions.
if 'postgresql' not in get_option('backends')
  subdir_done()
endif

libpq_test = {
  'suite': 'interop',
  'protocol': 'tap',
  'timeout': 600,
  'priority': 1,
  'depends': [pawl, pawl_lab, postgresql_module],
  'env': ['CMOCKA_MESSAGE_OUTPUT=TAP', 'PAWL_BIN=' + pawl.full_path(),
          'PAWL_LAB=' + pawl_lab.full_path()],
}
connect_args = ['postgresql', 'fsync', 'on', '--', bats.full_path(), '--tap', files('connect.bats')]
test('libpq-connect', with_server, args: connect_args, kwargs: libpq_test)

with_libpq = find_program('with-libpq')
libpq_programs = {
  'connect': [with_server, connect_args],
  'contract': [contract, 'postgresql', postgresql_module],
  'guard': [guard_contract, 'postgresql'],
}
foreach version : ['16', '17']
  foreach name, command : libpq_programs
    test('libpq' + version + '-' + name, with_libpq, args: [version, command], kwargs: libpq_test)
  endforeach
endforeach
