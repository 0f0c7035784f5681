test('guard_rule', executable('guard_rule', 'rule.c', dependencies: [internal_dep, cmocka]),
    suite: 'unit',
     protocol: 'tap', env: unit_env, timeout: 30)
