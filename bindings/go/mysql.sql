CREATE TABLE IF NOT EXISTS pawl_lease (
  name VARBINARY(512) PRIMARY KEY,
  token BIGINT NOT NULL,
  holder VARBINARY(512) NOT NULL,
  owner VARBINARY(64) NOT NULL,
  expires DATETIME(6) NOT NULL,
  waiter VARBINARY(64),
  waiter_since BIGINT
) ENGINE = InnoDB;
CREATE TABLE IF NOT EXISTS pawl_period (
  name VARBINARY(512) NOT NULL,
  seconds INT NOT NULL,
  token BIGINT NOT NULL,
  record VARBINARY(255) NOT NULL,
  expires BIGINT NOT NULL,
  PRIMARY KEY (name, seconds),
  INDEX (expires)
) ENGINE = InnoDB;
CREATE TABLE IF NOT EXISTS pawl_fence (
  name VARBINARY(512) NOT NULL PRIMARY KEY,
  token BIGINT NOT NULL,
  backend VARCHAR(31),
  used_at BIGINT
) ENGINE = InnoDB;
CREATE TABLE IF NOT EXISTS pawl_schema (
  revision INT NOT NULL PRIMARY KEY,
  oldest_client INT NOT NULL
) ENGINE = InnoDB;
/*M! SET STATEMENT lock_wait_timeout = 2, innodb_lock_wait_timeout = 2 FOR */
INSERT /*+ SET_VAR(lock_wait_timeout = 2) */ IGNORE INTO pawl_schema
  (revision, oldest_client) VALUES (2, 1);
SELECT CASE WHEN MAX(revision) >= 2
  THEN (SELECT COUNT(*) FROM pawl_lease, pawl_period, pawl_fence WHERE FALSE)
  ELSE ~0 + LENGTH(COALESCE('pawl_' 'outdated_schema', COUNT(*))) END
  INTO @pawl_token FROM pawl_schema /* probe */;
COMMIT;
