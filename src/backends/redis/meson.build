# Locks on one Redis primary, reached directly or through Sentinel, or on a Redis Cluster.
redis_scripts = custom_target(
  'redis-scripts',
  command: [embed_lua, 'script'],
  input: files(
    'lua/acquire.lua',
    'lua/acquire_shared.lua',
    'lua/break.lua',
    'lua/delete.lua',
    'lua/guard.lua',
    'lua/list_readers.lua',
    'lua/release.lua',
    'lua/release_shared.lua',
    'lua/renew.lua',
    'lua/renew_by_key.lua',
    'lua/renew_shared.lua',
    'lua/reschedule.lua',
    'lua/scan.lua',
    'lua/tokens.lua',
    'lua/verify.lua',
    'lua/verify_shared.lua',
  ),
  depend_files: files(
    '../../base/token.h',
    '../../net/resp/layout.h',
    'layout.h',
    'lua/busy.lua',
    'lua/constants.lua',
    'lua/counter.lua',
    'lua/grant.lua',
    'lua/group.lua',
    'lua/group_update.lua',
    'lua/handover.lua',
    'lua/leave.lua',
    'lua/next_token.lua',
    'lua/primary.lua',
    'lua/queue.lua',
  ),
  output: 'scripts.c',
)
redis_files = files(
  'admin.c',
  'backend.c',
  'cluster.c',
  'conn.c',
  'connect.c',
  'doctor.c',
  'doctor_cluster.c',
  'guard.c',
  'keys.c',
  'lock.c',
  'notify.c',
  'race.c',
  'renew.c',
  'request.c',
  'scan.c',
  'sentinel.c',
  'slot.c',
  'tokens.c',
  'topology.c',
)
redis_sources = [redis_files, redis_scripts]
redis_deps = [base_dep, resp_dep]
redis_module = shared_module(
  'pawl-redis',
  'module.c',
  redis_sources,
  dependencies: redis_deps,
  kwargs: module_options,
)

# Clients in other languages run this script directly (docs/recipes.md).
install_data('lua/guard.lua', install_dir: get_option('datadir') / 'pawl')
