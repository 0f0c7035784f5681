if with_redis
  shared_module('probe', 'probe.c', '../../../../src/backends/redis/slot.c', name_prefix: '',
      dependencies: [base_dep, resp_dep, dl])
endif
