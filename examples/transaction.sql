-- Locks and writes in one transaction, which the lock also fences. The SQL works with any driver and pooler.
-- Run `pawl init URL` once, and then `psql -f transaction.sql URL`.
\set ON_ERROR_STOP on
CREATE TABLE IF NOT EXISTS accounts (id bigint PRIMARY KEY, balance bigint NOT NULL);
INSERT INTO accounts VALUES (42, 1000), (43, 1000) ON CONFLICT DO NOTHING;

-- Both accounts change atomically. The lock is released when the transaction ends.
BEGIN;
SELECT pawl.lock('accounts:42') AS token \gset
\echo token :token
UPDATE accounts SET balance = balance - 100 WHERE id = 42;
UPDATE accounts SET balance = balance + 100 WHERE id = 43;
COMMIT;

-- Wait for at most one second. A timeout aborts the transaction with SQLSTATE 55P03.
BEGIN;
SELECT pawl.lock('accounts:42', '1 s') > :token AS "a later grant has a higher token";
ROLLBACK;
SELECT * FROM accounts ORDER BY id;
