#!/bin/sh
# Holds one lock across two PostgreSQL transactions and a slow external call between them.
#
#   external_call.sh URL
#
# A transaction-level lock would keep a transaction open during the call. Instead, pawl holds the
# lock on a separate connection, and each transaction checks the token. psql may use a pooler in
# transaction mode, but pawl must not.
set -eu
: "${PAWL:=pawl}"
export PAWL
# Compare the name, because PAWL_TOKEN could be inherited from a different lock.
if [ "${PAWL_NAME-}" != accounts:42 ]; then exec "$PAWL" run -u "$1" accounts:42 -- sh "$0" "$@"; fi

sql() { psql -qAtX -v ON_ERROR_STOP=1 -v token="$PAWL_TOKEN" "$1"; }
state=$(sql "$1" <<'SQL'
BEGIN;
SELECT pawl.guard('transfer:42', 'accounts:42', :token) \gset
CREATE TABLE IF NOT EXISTS transfers (id bigint PRIMARY KEY, state text NOT NULL);
INSERT INTO transfers VALUES (42, 'begun') ON CONFLICT (id) DO NOTHING;
SELECT state FROM transfers WHERE id = 42;
COMMIT;
SQL
)
if [ "$state" = "done" ]; then
    echo "already done"
    exit 0
fi

# A crash repeats this call, so send the transfer's id as an idempotency key.
echo "calling the bank"
sleep "${CALL_SECONDS:-1}"
sql "$1" <<'SQL'
BEGIN;
SELECT pawl.guard('transfer:42', 'accounts:42', :token);
UPDATE transfers SET state = 'done' WHERE id = 42;
COMMIT;
SELECT state FROM transfers;
SQL
