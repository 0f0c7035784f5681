-- The errors with which managed services and administrators withhold a built-in function.
WHEN feature_not_supported OR object_not_in_prerequisite_state OR insufficient_privilege
  OR undefined_function OR raise_exception THEN
